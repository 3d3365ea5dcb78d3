"""Judges the aligned pairs of two answers with the inference model."""

from __future__ import annotations

import re
from difflib import SequenceMatcher

from terrace.semantic import guards
from terrace.semantic.alignment import Pair
from terrace.semantic.contrasts import meanings_of
from terrace.semantic.entailment import PROBABLE, SURE, Entailment
from terrace.semantic.statements import FILLERS, Passage, Words, content_of, words_of

_COPY_EDITS_MAX = 3
_SHORT_WORDS = 35  # of one answer
_LONG_WORDS = 220  # of both sides of all pairs that differ
_DOUBTS_PER_PAIR = 0.4  # a doubt is a pair that does not follow in both directions
_ADDED_WORDS_MAX = 4  # in such a pair
_NOT_REFUTED = 0.1  # a probability of entailment
_CONDITIONS = frozenset(("if", "when", "unless", "until", "provided", "except"))
# "In the app, tap it" and "The capital is Lima" say the same if their two parts change places.
_TURNS = re.compile(
    r"^((?:In|On|At|To|For|If|When|Once|After|Before) [^,]+|The .+?(?= is ))(,| is) (.*[^.])"
)
_NOT = re.compile(r"(?i)(\bnot?|\bnever|n't|(?<=can)not|(?<=with)out)\b(?! need)(?= ?(\w*))")


def is_changed_copy(model: Entailment, pairs: list[Pair], words: int) -> bool:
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


def follow(model: Entailment, pairs: list[Pair]) -> bool:
    """Whether the two sides of each pair follow from each other. Some may do so in one direction
    only, because a rewording can name what the other answer leaves to the context."""
    doubts = round(_DOUBTS_PER_PAIR * len(pairs))
    # The model rejects about 2 % of faithful pairs. A long rewording has so many pairs that it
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
