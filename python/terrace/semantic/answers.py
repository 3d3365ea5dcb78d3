"""Whether two answers of a model say the same. The cache's error rate is that of this test."""

from __future__ import annotations

from itertools import pairwise
from operator import mul

from terrace.semantic import guards
from terrace.semantic.embedding import Embedding

_IGNORED = frozenset(
    "a an the please sure certainly just simply . , ! ; : \" ' ` #".split()  # noqa: SIM905
)
_SHARED_MIN = 0.8
_WORDS_MIN = 12  # in a shorter answer each word may be the point


def same_words(stored: str, fresh: str) -> bool:
    """True if the answers have the same words in the same order, apart from case, punctuation,
    articles and polite words. An answer of 12 words or more may also have up to a fifth more
    before and after them, without a number or a negation. No word may be replaced."""
    short, long = sorted((_words_of(stored), _words_of(fresh)), key=len)
    if len(short) < _WORDS_MIN:
        return short == long and (bool(short) or stored.strip() == fresh.strip())
    return (
        len(short) >= _SHARED_MIN * len(long)
        and f" {' '.join(short)} " in f" {' '.join(long)} "
        and guards.signature(stored) == guards.signature(fresh)
    )


class SimilarAnswers:
    """Also accepts an answer in other words: both have 12 words or more, the same numbers,
    negations and names, and vectors with a cosine of at least `similarity`. It can take two
    different answers for the same, and the cache then exceeds its error rate unnoticed."""

    def __init__(self, embedding: Embedding, similarity: float = 0.9) -> None:
        if not 0 < similarity <= 1:
            raise ValueError(f"similarity is {similarity}; it must be above 0 and at most 1")
        self._embedding, self._similarity = embedding, similarity

    def __call__(self, stored: str, fresh: str) -> bool:
        if same_words(stored, fresh):
            return True
        if not all(
            len(_words_of(text)) >= _WORDS_MIN and self._embedding.reads(text)
            for text in (stored, fresh)
        ):
            return False
        return (
            guards.signature(stored) == guards.signature(fresh)
            and not guards.opposed(stored, fresh)
            and _has_names(stored, fresh)
            and _has_names(fresh, stored)
            and sum(map(mul, *self._embedding.embed_batch([stored, fresh]))) >= self._similarity
        )


def _words_of(text: str) -> list[str]:
    tokens = guards.tokens_of(text.replace("**", " "))
    words = (token if token == "A" else token.casefold() for token in tokens)  # may be a choice
    return [word for word in words if word not in _IGNORED]


def _has_names(text: str, other: str) -> bool:
    """Whether `other` has each word that has a capital inside a sentence of `text`."""
    tokens, words = guards.tokens_of(text), set(map(str.casefold, guards.tokens_of(other)))
    return all(
        token.casefold() in words
        for before, token in pairwise(tokens)
        if token[0].isupper() and token != "I" and before not in ".!?:"
    )
