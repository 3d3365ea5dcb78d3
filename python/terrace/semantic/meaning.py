"""The default comparison of answers: whether they state the same, in whatever words."""

from __future__ import annotations

import functools
import re
from difflib import SequenceMatcher

from terrace.semantic import courtesy, guards
from terrace.semantic.alignment import Pair, align, conflict, has_values, names_of
from terrace.semantic.contrasts import contrasted, meanings_of
from terrace.semantic.embedding import ENGLISH, MULTILINGUAL
from terrace.semantic.entailment import ENTAILMENT, PROBABLE, SURE, Entailment
from terrace.semantic.language import is_english
from terrace.semantic.statements import FILLERS, Passage, Words, content_of, statements_of, words_of

_CHARS_MAX = 6000  # of an answer that the models compare; this bounds their time
_WORDS_MIN = 4  # a shorter answer is a label or a value
_STRUCTURED = ("{", "[", "<")
_SHORT_WORDS, _COPY_EDITS_MAX = 35, 3
_RELATED_MIN = 0.2  # the share of their content that two answers must have in common
_LONG_WORDS = 220  # of both sides of all pairs that differ
_DOUBTS_PER_PAIR, _ADDED_WORDS_MAX, _NOT_REFUTED = 0.4, 4, 0.1
_CONDITIONS = frozenset(("if", "when", "unless", "until", "provided", "except"))
# "In the app, tap it" and "The capital is Lima" say the same if their two parts change places.
_TURNS = re.compile(
    r"^((?:In|On|At|To|For|If|When|Once|After|Before) [^,]+|The .+?(?= is ))(,| is) (.*[^.])"
)
_NOT = re.compile(r"(?i)(\bnot?|\bnever|n't|(?<=can)not|(?<=with)out)\b(?! need)(?= ?(\w*))")
_LOAD_SECONDS = 120.0


def at_once(stored: str, fresh: str) -> bool | None:
    """What same_meaning() says, if that takes no model. Otherwise None."""
    if stored == fresh:
        return True
    if not (_is_prose(stored) and _is_prose(fresh)):
        if max(len(stored), len(fresh)) > _CHARS_MAX:
            return stored.strip() == fresh.strip()
        if stored.lstrip().startswith(_STRUCTURED):
            return guards.tokens_of(stored) == guards.tokens_of(fresh)
        return _same_words(_plain(stored), _plain(fresh))
    a, b = _plain(stored), _plain(fresh)
    if _same_words(a, b):
        return True
    ours, theirs = sorted(({*a.content}, {*b.content}), key=len)
    related = len(ours & theirs) + 0.5 >= _RELATED_MIN * len(ours)
    sentences = min(len(a.words), len(b.words)) >= _WORDS_MIN
    return None if sentences and related and has_values(a, b) and has_values(b, a) else False


def same_meaning(stored: str, fresh: str) -> bool:
    """True if both answers state the same, in the same order. Greetings, offers of more help and
    layout do not count. English answers may be reworded; others need the same words.

    It takes up to a second of CPU time for 200 words, and its first calls download the models.
    Without them all answers need the same words, and the log says so."""
    if (known := at_once(stored, fresh)) is not None:
        return known
    stored, fresh = sorted((stored, fresh))  # the verdict is the same in both orders
    first, second = _stated(stored, _plain(fresh)), _stated(fresh, _plain(stored))
    if (same := _same_words(first, second)) or not (is_english(stored) and is_english(fresh)):
        return same
    pairs = [pair for pair in align(first, second) if not _same_words(*pair)]
    names = names_of(first, second)
    if not pairs or any(conflict(a, b, names) or conflict(b, a, names) for a, b in pairs):
        return False
    if (model := ENTAILMENT.or_warn(_LOAD_SECONDS)) is None:
        return False
    return not _is_changed_copy(model, pairs, len(first.words)) and _follow(model, pairs)


def plain_words(answer: str) -> Words:
    """Equal only for answers that agree at once."""
    return (_is_prose(answer) and _plain(answer).words + _plain(answer).literals) or (answer,)


def likeness(first: str, second: str) -> float:
    """0 to 1: how much of two answers is the same words, in any order."""
    return SequenceMatcher(None, plain_words(first), plain_words(second)).quick_ratio()


def _is_prose(answer: str) -> bool:
    text = answer.strip()
    label = text.isascii() and " " not in text  # such as pending_card_payment
    return len(answer) <= _CHARS_MAX and not label and not text.startswith(_STRUCTURED)


def _same_words(a: Passage, b: Passage) -> bool:
    """An instruction may have a lead-in, such as "You can", but not another one."""
    if not a.words or a.bare != b.bare or not (has_values(a, b) and has_values(b, a)):
        return False
    if len(a.literals) == len(b.literals) and a.literals != b.literals:
        return False
    return a.words == b.words or not any(map(contrasted, a.wordings, b.wordings))


@functools.lru_cache(1024)
def _plain(answer: str) -> Passage:
    return Passage(statements_of(answer))


def _stated(answer: str, other: Passage) -> Passage:
    """Without the courtesies that take a model. What `other` has too is compared in any case."""
    english = is_english(answer)
    embedding = (ENGLISH if english else MULTILINGUAL).or_warn(_LOAD_SECONDS)

    def courteous(text: str) -> bool:
        words, content = {*words_of(text)}, {*content_of(words_of(text))}
        shared = any(3 * len(words & {*each}) >= 2 * len(words) for each in other.wordings)
        most = max((len(content & {*part}) for part in other.parts), default=0)
        shared |= english and most >= max(2, len(content) / 2)
        return embedding is not None and not shared and courtesy.seems(text, embedding, english)

    return Passage(statements_of(answer, courteous))


def _is_changed_copy(model: Entailment, pairs: list[Pair], words: int) -> bool:
    """A copy with moved words or with few changes is how a wrong answer looks. In a whole sentence
    the model overlooks a change, so it gets each alone."""
    if sorted(w for a, _ in pairs for w in a.bare) == sorted(w for _, b in pairs for w in b.bare):
        turned = ({words_of(_TURNS.sub(r"\3\2 \1", x.text)) for x in pair} for pair in pairs)
        return any(len(each) > 1 for each in turned) or any(a.bare == b.bare for a, b in pairs)
    edits = {
        (a.bare[i:k], b.bare[j:m]): a.bare[k : k + 1]
        for a, b in pairs
        for kind, i, k, j, m in SequenceMatcher(None, a.bare, b.bare, False).get_opcodes()
        if kind != "equal" and not FILLERS.issuperset(a.bare[i:k] + b.bare[j:m])
    }
    lone = len(edits) <= 1 + (words > _SHORT_WORDS)  # more changes may be a light rewording
    return len(edits) <= _COPY_EDITS_MAX and not all(
        _is_synonym(model, old, new, after, lone=lone)
        for (old, new), after in edits.items()
        # A reworded phrase needs its sentence.
        if (min(len(old), len(new)) <= 2 if lone else len(old) == len(new) == 1)
    )


def _is_synonym(model: Entailment, old: Words, new: Words, after: Words, *, lone: bool) -> bool:
    """`after` follows both. What the model cannot judge passes, unless the change is `lone`."""
    x, y = sorted(guards.stem("".join(each)) for each in (old, new))
    if x.isdigit() and len(old + new) == 2:  # 3 and three
        return any(x == number for _, number in meanings_of(max(old, new))) or not lone
    if x[:3].lower() == y[:3].lower():  # the model takes Anna for Anne, and %Y for %y
        return x in y and not lone
    if not (content_of(old) and content_of(new) and re.fullmatch("[a-z]+", x + y)):
        return not lone
    texts = " ".join(old + after), " ".join(new + after)
    found = model.infer(*texts).entailment, model.infer(*texts[::-1]).entailment
    return min(found) > SURE if lone else max(found) > PROBABLE


def _follow(model: Entailment, pairs: list[Pair]) -> bool:
    """Whether the two sides of each pair follow from each other. Some may do so in one direction
    only, because a rewording can name what the other answer leaves to the context."""
    doubts = round(_DOUBTS_PER_PAIR * len(pairs))
    # The model rejects one faithful pair in thirty. A long rewording has so many pairs that it
    # would rarely agree, so it needs less proof.
    long = sum(len(a.words + b.words) for a, b in pairs) > _LONG_WORDS
    for i, pair in enumerate(pairs):
        side = len(pair[0].content) > len(pair[1].content)
        less, more = pair[side], pair[not side]
        surplus = len(more.content) - len(less.content)
        found = [model.infer(less.text, more.text)]
        if not long or found[0].entailment < PROBABLE:
            found.append(model.infer(more.text, less.text))
        # Beside other statements, the model overlooks one that was added.
        unproven = [
            statement
            for statement, part in zip(more.statements, more.parts, strict=True)
            if len(more.parts) > 1 and 3 * len({*part} & {*less.content}) <= len(part) <= surplus
            if model.infer(less.text, statement).entailment < PROBABLE
        ]
        if min(found).entailment < PROBABLE:
            doubts -= 1
            proven = max(found).entailment > SURE and min(found).contradiction < SURE
            if doubts < 0 or not (proven or (long and max(found).entailment > _NOT_REFUTED)):
                return False
            condition = _CONDITIONS.isdisjoint(less.words) and _CONDITIONS & {*more.words}
            unproven += [more.text] * (surplus > (1 if condition else _ADDED_WORDS_MAX))
        # A clause may have moved to the next sentence.
        context = " ".join(each[side].text for each in pairs[max(i - 1, 0) : i + 2])
        if any(model.infer(context, text).entailment < PROBABLE for text in unproven):
            return False
        if _adds_negation(model, less, more) or _adds_negation(model, more, less):
            return False
    return True


def _adds_negation(model: Entailment, a: Passage, b: Passage) -> bool:
    """Whether `b` follows better without one of its negations."""
    added = len(_NOT.findall(b.text)) > guards.signature(a.text).count("not")
    denials = (no for no in _NOT.finditer(b.text) if {*content_of([no[2]])} <= {*a.content})
    affirmed = (b.text[: no.start()] + b.text[no.end() :] for no in denials)
    return added and any(model.infer(a.text, x) > model.infer(a.text, b.text) for x in affirmed)
