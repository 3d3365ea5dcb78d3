"""What the index is asked for a request, and the second stage, which compares dialogues.

Each message before the question has a sketch: its vector, folded to 256 values of one byte. A text
that must match exactly has its hash as a sketch, which is far from every other."""

from __future__ import annotations

import contextlib
import functools
import hashlib
import math
import os
from array import array
from collections.abc import Callable, Iterable, Sequence
from operator import mul
from typing import NamedTuple

from terrace.semantic import guards
from terrace.semantic.contrasts import asks_opposite
from terrace.semantic.embedding import (
    CHARS_READ,
    DIMENSIONS_MAX,
    ENGLISH,
    MULTILINGUAL,
    Embedding,
    FunctionEmbedding,
    OnnxEmbedding,
    unit_vector,
)
from terrace.semantic.language import IDENTIFIER, is_english, same_language
from terrace.semantic.request import Request, digest_of

DIALOGUES = ("similar", "exact", "ignore")
SKETCH_BYTES = 256
MESSAGES_COMPARED = 8  # the last ones; those before must match exactly
_DECAY = 0.7  # the weight of a message in the dialogue's mean, beside that of the next
_TEXTS_KEPT = 1024
_START_SECONDS = 10.0  # for which a new cache waits for each default embedding

EmbeddingOption = Embedding | Callable[[str], Iterable[float]] | str | os.PathLike[str] | None


class Query(NamedTuple):
    scope: bytes  # of the index
    digest: bytes  # 16 bytes; equal for identical requests of a scope
    guard: bytes  # 8 bytes; equal if numbers, negations and speakers are
    vector: array[float]
    sketches: bytes  # the dialogue's mean, then each message. Empty: there is no dialogue
    texts: tuple[str, ...]  # those that are compared by meaning, the question last
    dimensions: int = 0  # of the question's own vector. 0: only the identical request may hit
    pool: bytes = b""  # 8 bytes; equal for the scopes that can share what they learn
    # The request under the English embedding. It was stored there if no other one was loaded.
    former: Query | None = None
    unread: str = "unread"  # the reason of a miss without `dimensions`
    infers: bool = False  # a guard may load the inference model

    def is_opposed_to(self, asked: Sequence[str]) -> bool:
        """Whether the guards bar an entry with these texts, although its digest matches."""
        return (
            any(map(guards.opposed, self.texts, asked))
            or not all(map(same_language, self.texts, asked))
            or asks_opposite(self.texts[-1], asked[-1], infers=self.infers)
        )


class Queries:
    """Makes the queries of one cache. Thread-safe. `infers`: the inference model judges the
    questions that have the default English embedding."""

    def __init__(
        self, name: str, embedding: EmbeddingOption, dialogue: str, *, infers: bool
    ) -> None:
        if dialogue not in DIALOGUES:
            raise ValueError(f"dialogue is {dialogue!r}; it must be one of {', '.join(DIALOGUES)}")
        self._name, self._dialogue, self._infers = name, dialogue, infers
        self._given = _embedding_of(embedding)
        with contextlib.suppress(ImportError):
            IDENTIFIER.get(wait=_START_SECONDS)
        if self._given is None:
            with contextlib.suppress(ImportError):  # calls with a vector need no package
                ENGLISH.get(wait=_START_SECONDS)
                if MULTILINGUAL.is_on_disk():  # this machine has had other languages before
                    MULTILINGUAL.get(wait=_START_SECONDS)
        # A text comes again in store(), and in each later turn of its dialogue.
        self._embed: Callable[..., array[float]] = functools.lru_cache(_TEXTS_KEPT)(
            self._embed_anew
        )
        self._signature = functools.lru_cache(_TEXTS_KEPT)(guards.signature)
        self.dimensions: int = getattr(self._given, "dimensions", 0)  # 0: not known yet

    def make(self, request: Request, vector: Iterable[float] | None) -> Query | None:
        """None: the default embedding is not loaded. ValueError: the vector is bad."""
        own = None if vector is None else self._sized(unit_vector(vector))
        if own is not None or self._given:
            return self._make(request, self._given, own)
        if (english := ENGLISH.get()) is None:
            return None
        query = self._make(request, english, None)
        asked = [message.text for message in request.history[::2]][-2:]  # "Ok?" has no language
        if is_english(" ".join([request.question, *asked])):
            return query._replace(infers=self._infers)
        if (multilingual := MULTILINGUAL.get()) is None:
            return query._replace(dimensions=0, unread="loading")
        return self._make(request, multilingual, None)._replace(former=query)

    def _make(
        self, request: Request, embedding: Embedding | None, own: array[float] | None
    ) -> Query:
        history = () if self._dialogue == "ignore" else request.history
        digest = digest_of(history, request.question)[:16]
        identity = embedding.identity if embedding else None

        def scope(kind: str) -> bytes:
            return b"semantic " + digest_of(
                self._name, identity, self._dialogue, request.exact, kind
            )

        def pool(kind: str) -> bytes:
            return digest_of(identity, self._dialogue, request.model, kind)[:8]

        def embed(text: str) -> array[float]:
            # The caller's embedding may not be hashable.
            return self._embed(text, None if embedding is self._given else embedding)

        question = request.question
        if not (embedding.reads(question) if embedding else len(question) <= CHARS_READ):
            hashed = unit_vector(array("b", _hash_sketch(digest)[:64]))
            return Query(scope("identical"), digest, bytes(8), hashed, b"", (question,))
        if own is None:
            own = self._sized(embed(question))
        older, recent = history[:-MESSAGES_COMPARED], history[-MESSAGES_COMPARED:]
        sketches = [_hash_sketch(older)] if older else []
        texts = []
        for _, text in recent:
            if self._dialogue == "similar" and embedding and text.strip() and embedding.reads(text):
                sketches.append(_sketch(embed(text)))
                texts.append(text)
            else:
                sketches.append(_hash_sketch(text))
        texts.append(question)
        speakers = [message.speaker for message in recent]
        guard = digest_of(speakers, list(map(self._signature, texts)))[:8]
        if not history:
            return Query(
                scope("first"), digest, guard, own, b"", (question,), len(own), pool("first")
            )
        # Half of the vector is the dialogue. Otherwise the search for "Why?" would return any
        # dialogues that have this question, and not the one that is wanted.
        mean = _mean_of(sketches)
        joined = unit_vector(_fold(own, DIMENSIONS_MAX - SKETCH_BYTES)) + unit_vector(_values(mean))
        packed = b"".join([mean, *sketches])
        return Query(
            scope("later"), digest, guard, joined, packed, tuple(texts), len(own), pool("later")
        )

    def _embed_anew(self, text: str, default: Embedding | None) -> array[float]:
        embedding = default or self._given
        assert embedding is not None
        return unit_vector(embedding.embed_batch([text])[0], "the embedding's vector")

    def _sized(self, vector: array[float]) -> array[float]:
        if self.dimensions not in (0, len(vector)):
            raise ValueError(
                f"the vector has {len(vector)} values; those of this cache have {self.dimensions}"
            )
        return vector


def stages(query: Query, sketches: bytes, similarity: float) -> tuple[float, float]:
    """For an entry with these sketches, at this similarity in the index: the similarity of the
    questions, and the least of those of the messages before them."""
    if not query.sketches:
        return similarity, 1.0
    ours, theirs = _split(query.sketches), _split(sketches)
    question = 2 * similarity - _cosine(ours[0], theirs[0])
    if len(ours) != len(theirs):
        return question, 0.0
    return question, min(map(_cosine, ours[1:], theirs[1:]))


def _embedding_of(option: EmbeddingOption) -> Embedding | None:
    if option is None or isinstance(option, Embedding):
        return option
    if isinstance(option, str | os.PathLike):
        return OnnxEmbedding(option)
    if not callable(option):
        raise ValueError(
            f"embedding is {option!r:.60}; it must be a model's name or folder, a function from a "
            "text to its vector, or an Embedding"
        )
    name = getattr(option, "__qualname__", type(option).__qualname__)
    return FunctionEmbedding(option, f"function {name}")


def _fold(vector: Sequence[float], size: int) -> Sequence[float]:
    """At most `size` values with about the same cosines: sums with fixed random signs."""
    if len(vector) <= size:
        return vector
    folded = list(vector[:size])
    for i, coin in enumerate(hashlib.shake_128(b"signs").digest(len(vector))[size:], size):
        folded[i % size] += vector[i] if coin & 1 else -vector[i]
    return folded


def _sketch(vector: Sequence[float]) -> bytes:
    folded = _fold(vector, SKETCH_BYTES)
    if not any(folded):
        return _hash_sketch(list(vector))
    scale = 127 / max(map(abs, folded))
    return array("b", [round(v * scale) for v in folded]).tobytes().ljust(SKETCH_BYTES, b"\0")


def _hash_sketch(value: object) -> bytes:
    return hashlib.shake_128(digest_of(value)).digest(SKETCH_BYTES)


def _mean_of(sketches: Sequence[bytes]) -> bytes:
    mean = [0.0] * SKETCH_BYTES
    for sketch in sketches:
        values = _values(sketch)
        length = math.hypot(*values)
        mean = [_DECAY * old + new / length for old, new in zip(mean, values, strict=True)]
    return _sketch(mean)


def _split(sketches: bytes) -> list[bytes]:
    return [sketches[i : i + SKETCH_BYTES] for i in range(0, len(sketches), SKETCH_BYTES)]


def _values(sketch: bytes) -> list[int]:
    return array("b", sketch).tolist()


def _cosine(first: bytes, second: bytes) -> float:
    if first == second:
        return 1.0
    a, b = _values(first), _values(second)
    product: int = sum(map(mul, a, b))
    return product / (math.hypot(*a) * math.hypot(*b))
