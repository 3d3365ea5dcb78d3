"""What a method decides: which KV a request needs, how it is computed, and where it stands."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple, Protocol

import torch

from terrace import DocumentId

Tokens = tuple[int, ...]
# (Q, K, V, scaling of the logits) -> output. All are [heads, tokens, head_size], after RoPE. K and
# V have the segments in the order of the plan, and end with the tokens of Q.
Attention = Callable[[torch.Tensor, torch.Tensor, torch.Tensor, float], torch.Tensor]


class ImageToken(int):
    """The model's placeholder token, with the embedding that replaces it. `name` identifies the
    pixels and the token's place among them. `owner` has computed the embedding."""

    name: str
    embedding: torch.Tensor
    owner: object

    def __new__(cls, token: int, name: str, embedding: torch.Tensor, owner: object) -> ImageToken:
        made = super().__new__(cls, token)
        made.name, made.embedding, made.owner = name, embedding, owner
        return made


class Prefix(tuple[int, ...]):
    """Tokens of which only the first `shared` are the same on every day."""

    shared: int


def shared_part(prefix: Tokens) -> Tokens:
    return prefix[: prefix.shared] if isinstance(prefix, Prefix) else prefix


@dataclass(frozen=True, eq=False)
class Segment:
    """Tokens whose KV the nodes store. If it is missing, the model computes the tokens from
    `position` on, and they attend to `context`. The id covers all of that."""

    id: DocumentId
    tokens: Tokens
    position: int
    context: Sequence[Placed]


class Placed(NamedTuple):
    segment: Segment
    position: int  # of its first token


@dataclass(frozen=True)
class Plan:
    """The model computes `tokens` behind the last position of `context`, and attends to all of it.
    So do the tokens of the answer."""

    context: Sequence[Placed]
    tokens: Tokens
    attention: Attention | None = None  # None: ordinary causal attention
    positions: Sequence[int] | None = None  # of `tokens`, rising, if some are among the segments


class Method(Protocol):
    def plan(self, prefix: Tokens, documents: Sequence[Tokens], question: Tokens) -> Plan:
        """Uses neither the model nor the nodes. `prefix` may be empty."""


def behind(prefix: Tokens, documents: Iterable[Tokens]) -> list[Segment]:
    """Each document as a full prefill computes it directly behind the shared part of `prefix`,
    which may be empty."""
    prefix = shared_part(prefix)
    context = place_prefix(prefix)
    return [
        Segment(
            DocumentId.root(prefix, _images((*prefix, *each))).then(each),
            each,
            len(prefix),
            context,
        )
        for each in documents
    ]


def attending(context: Sequence[Placed], position: int, tokens: Tokens) -> Segment:
    """Tokens whose KV is not that of any full prefill."""
    about = [(segment.id.digest.hex(), at) for segment, at in context]
    root = DocumentId.root((), f"{position} {about}".encode() + _images(tokens))
    return Segment(root.then(tokens, "approximate"), tokens, position, context)


def _images(tokens: Tokens) -> bytes:
    """All images have the same token ids, so an id must also cover their pixels. Empty for text."""
    names = [(i, each.name) for i, each in enumerate(tokens) if isinstance(each, ImageToken)]
    return hashlib.sha256(repr(names).encode()).digest() if names else b""


def place_prefix(prefix: Tokens) -> list[Placed]:
    return place_together(behind((), [prefix]), 0) if prefix else []


def place_together(segments: Iterable[Segment], position: int) -> list[Placed]:
    """All at the same positions. They are sorted, so that not even the rounding of the attention
    depends on the order in which they came."""
    return [Placed(each, position) for each in sorted(segments, key=lambda each: each.id.digest)]


def end_of(context: Iterable[Placed]) -> int:
    """The first position behind all segments."""
    return max((position + len(segment.tokens) for segment, position in context), default=0)
