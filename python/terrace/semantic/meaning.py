"""Whether two answers state the same: by default in the same words, or in whatever words."""

from __future__ import annotations

import functools

from terrace.semantic import courtesy, guards
from terrace.semantic.alignment import align, conflict, has_values, names_of
from terrace.semantic.contrasts import contrasted
from terrace.semantic.embedding import ENGLISH, MULTILINGUAL
from terrace.semantic.entailment import ENTAILMENT
from terrace.semantic.language import is_english
from terrace.semantic.pairs import follow, is_changed_copy
from terrace.semantic.statements import Passage, Words, content_of, statements_of, words_of

_CHARS_MAX = 6000  # of an answer that the models compare; this bounds their time
_WORDS_MIN = 4  # a shorter answer is a label or a value
_STRUCTURED = ("{", "[", "<")
_RELATED_MIN = 0.2  # the share of their content that two answers must have in common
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


def same_statements(stored: str, fresh: str) -> bool:
    """The default comparison. Answers differ if only a model could tell whether they agree."""
    return at_once(stored, fresh) is True


def same_meaning(stored: str, fresh: str) -> bool:
    """True if both answers state the same, in the same order. Greetings, offers of more help and
    layout do not count. English answers may be reworded; others need the same words. It can
    overlook a changed fact in a reworded answer.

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
    return not is_changed_copy(model, pairs, len(first.words)) and follow(model, pairs)


def plain_words(answer: str) -> Words:
    """Equal only for answers that agree at once."""
    return (_is_prose(answer) and _plain(answer).words + _plain(answer).literals) or (answer,)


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
