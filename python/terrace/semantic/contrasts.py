"""Words that exclude each other and that models take for alike: opposites, units, modal verbs."""

from __future__ import annotations

import contextlib
import pathlib
import re
from collections import Counter
from collections.abc import Iterable

from terrace.semantic.entailment import ENTAILMENT, SURE
from terrace.semantic.guards import stem
from terrace.semantic.statements import content_of, statements_of, words_of

# These are no opposites in a question.
_FRAMING = {"can", "could", "may", "might", "should", "must", "will", "able", "any", "some"}
_PHRASAL_VERB = re.compile(r"(?i)\b(log|sign|check|opt|zoom)[ -](?=in\b|out\b)")
_QUESTION_WORDS_MAX = 50  # of both questions; a request waits for the model
_TABLE = pathlib.Path(__file__).with_name("contrasts.txt").read_text("utf-8")
_MEANINGS: dict[str, set[tuple[str, str]]] = {}
for _set in re.split("[;\n]", re.sub("#.*", "", _TABLE)):
    for _alike in map(str.split, _set.lstrip(" !~").split("|")):
        for _word in _alike:
            _MEANINGS.setdefault(stem(_word), set()).add((_set, _alike[0]))


def meanings_of(words: Iterable[str]) -> Counter[tuple[str, str]]:
    """Each is a set of the table, and the first word for the meaning in that set."""
    return Counter(each for word in words for each in _MEANINGS.get(stem(word.casefold()), ()))


def contrasted(first: Iterable[str], second: Iterable[str], mark: str = "") -> bool:
    """Whether a word has given way to one that excludes it. `mark`: only in such sets."""
    a, b = meanings_of(first), meanings_of(second)
    return any(x == y and mark in x for x, _ in a - b for y, _ in b - a)


def asks_opposite(first: str, second: str, *, infers: bool) -> bool:
    """`infers`: the model, once it has loaded, judges short questions that differ in few words."""
    first, second = (" ".join(statements_of(text)) for text in (first, second))
    joined = (words_of(_PHRASAL_VERB.sub(r"\1", text)) for text in (first, second))
    a, b = ([word for word in words if word not in _FRAMING] for words in joined)
    if contrasted(a, b):
        return True
    own = sorted(len({*content_of(x)} - {*content_of(y)}) for x, y in ((a, b), (b, a)))
    replaced = own[1] <= 2 and (own[0] > 0 or (len(a) == len(b) and a != b))
    if infers and replaced and len(a + b) <= _QUESTION_WORDS_MAX:
        with contextlib.suppress(ImportError):  # the first comparison of answers reports it
            model = ENTAILMENT.get()
            return model is not None and model.infer(first, second).contradiction > SURE
    return False
