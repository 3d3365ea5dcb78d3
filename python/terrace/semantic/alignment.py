"""Aligns the statements of two English answers in order, and finds what a pair states differently.
A heading or a speaker is aligned like any statement, so an item cannot move to another one."""

from __future__ import annotations

import re
from collections.abc import Sequence
from itertools import pairwise, product
from statistics import median

from terrace.semantic.contrasts import contrasted, meanings_of
from terrace.semantic.guards_swaps import swapped
from terrace.semantic.statements import FILLERS, Passage, Words, content_of

Pair = tuple[Passage, Passage]

_SHAPES = ((1, 1), (1, 2), (2, 1), (2, 2), (1, 3), (3, 1), (1, 4), (4, 1))  # statements of a pair
_STATEMENTS_MAX = 100  # the time is quadratic
# In shared words: of each further statement in a pair, and of each word that one side has more
_JOIN_COST, _LENGTH_COST = 0.6, 0.05
_DIGITS = re.compile(r"(?:(?<![\w%])-)?\d+(?:[.,:]\d+)*")
_NAME = re.compile(r"(?<=[\w,] )[\"(]?([A-Z]\w*)")
_LABEL = re.compile(r"(?m)^[\w ]{1,30}(?=:|$)")
_LIST = re.compile(r"\b\w+(?:,(?: [\w-]+){1,3}){1,20},? (?:and|or|then)(?: \w+){1,2}")
# A clause with such a word may change its place.
_SUBORDINATE = {"if", "when", "once", "after", "before", "because", "since", "as", "so", "which"}


def align(first: Passage, second: Passage) -> list[Pair]:
    """The pairs that share the most words. Each statement is in one. Empty: there are none."""
    sizes = len(first.parts), len(second.parts)
    best: dict[tuple[int, int], tuple[float, list[tuple[int, int]]]] = {(0, 0): (0, [(0, 0)])}
    for i, j in product(*map(range, sizes)) if max(sizes) <= _STATEMENTS_MAX else ():
        for m, n in _SHAPES if (i, j) in best else ():
            (score, cuts), end = best[i, j], (i + m, j + n)
            ours, theirs = sum(first.parts[i : i + m], ()), sum(second.parts[j : j + n], ())
            score += len({*ours} & {*theirs}) - _JOIN_COST * (m + n - 2)
            score -= _LENGTH_COST * abs(len(ours) - len(theirs))
            if end not in best or score > best[end][0]:
                best[end] = score, [*cuts, end]
    return [
        (Passage(first.statements[i:k]), Passage(second.statements[j:m]))
        for (i, j), (k, m) in pairwise(best[sizes][1] if sizes in best else ())
    ]


def has_values(a: Passage, b: Passage) -> bool:
    """Whether `b` has the numbers and literals of `a`. An article can stand for 1."""
    numbers = {"1", *_DIGITS.findall(b.text), *(word for _, word in meanings_of(b.words))}
    return numbers.issuperset(_DIGITS.findall(a.text)) and all(x in b.text for x in a.literals)


def names_of(first: Passage, second: Passage) -> set[str]:
    """The words with a capital inside a sentence, and the speakers or headings of both answers."""
    a, b = ({*_LABEL.findall("\n".join(each.statements))} for each in (first, second))
    inside = _NAME.findall("\n".join([*first.statements, *second.statements]))
    return {*content_of(inside + " ".join(a & b).split())}


def conflict(a: Passage, b: Passage, names: set[str]) -> str:
    """The kind of fact that `b` has changed, of those that the inference model overlooks."""
    ours, theirs = ({word[:4] for word in x.content if word in names} for x in (a, b))
    lists = product(_lists_of(a), _lists_of(b))
    may_move = len(b.parts) == 1 and _SUBORDINATE & ({*a.words} ^ {*b.words})
    # Words of the two sides that have the same neighbor
    places = {(x, y) for (x, at), (y, other) in product(_places(a), _places(b)) if at == other}
    moved = [(word,) for word in a.words if (word, word) not in places]
    replaced = [([x], [y]) for x, y in places if x not in b.words and y not in a.words]
    numbers = [each for each in moved if each[0][0].isdigit()]
    # "Peru's capital" and "the capital of Peru" have no other roles.
    named = [x for x in moved if names.intersection(content_of(x)) and "s" not in a.words + b.words]
    found = {
        "value": not has_values(a, b) or _reordered(numbers, b.words),
        "name": ours - theirs and theirs - ours,
        "role": _reordered(named, b.words) and swapped(a.text, b.text),
        "unit": contrasted(a.words, b.words, "!"),
        "opposite or modal verb": any(contrasted(x, y, "~") for x, y in replaced),
        "order of statements": not may_move and _reordered(a.parts, b.content),
        "order of items": any(_reordered(x, sum(y, ()), 3) for x, y in lists),
    }
    return next((kind for kind, holds in found.items() if holds), "")


def _lists_of(passage: Passage) -> list[list[Words]]:
    lists = (re.split(r",|\b(?:and|or)\b", each) for each in _LIST.findall(passage.text))
    return [[content_of(item.split()) for item in each] for each in lists]


def _places(passage: Passage) -> set[tuple[str, object]]:
    words = [word for word in passage.words if word not in FILLERS]
    return {(x, (y, side)) for side in (1, -1) for x, y in pairwise(words[::side])}


def _reordered(parts: Sequence[Sequence[str]], words: Sequence[str], parts_min: int = 2) -> bool:
    """Whether `words` has at least so many of the parts, and in another order."""
    at = {word: words.index(word) for word in words if sum(word in part for part in parts) == 1}
    places = [median(found) for part in parts if (found := [at[w] for w in part if w in at])]
    return len(places) >= parts_min and places != sorted(places)
