"""The engine holds K at a low rank, and fetches only V (ShadowKV, ICML 2025).

The mean key of each chunk, its landmark, chooses the chunks. Chunks that their landmark describes
badly are always chosen. The engine builds the chosen keys while their values arrive.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
    logits_of,
    pages_of,
)
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext
from terrace.engines.transformers.importance.tables import Contents


@dataclasses.dataclass(frozen=True)
class ShadowKv:
    """The budget is also the share of the full rank that K gets."""

    kept_share: ClassVar[float] = 0.25
    chunk_tokens: int = 8
    outliers: float = 1 / 64  # of the chunks

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        context, shape = stored.context, stored.context.decoder.shape
        table = stored.summary(
            f"landmarks {self.chunk_tokens}", lambda: torch.stack([*map(self._marks, context.kv)])
        )
        marks = stored.as_values(table).unflatten(2, (-1, shape.head_size + 1))
        rank = max(1, round(share * min(len(context.tokens), shape.heads * shape.head_size)))
        components = stored.table("components of K", lambda: Contents(_components(context)))
        rows = components.read(lambda reader: reader.first([rank] * shape.layers)[0])
        factors = stored.as_values(rows).unflatten(0, (shape.layers, rank))
        values = stored.table("values", lambda: Contents(context.kv[:, :, :, 1]))
        layers = zip(working_sets(stored, kept, share, values), marks, factors, strict=True)
        return [functools.partial(self._step, context, *each) for each in layers]

    def _marks(self, kv: torch.Tensor) -> torch.Tensor:
        """Each chunk's landmark, then its least similarity with the chunk's keys."""
        chunks = pages_of(kv[:, :, 0].float(), self.chunk_tokens)
        means = chunks.mean(2, keepdim=True)
        similar = torch.cosine_similarity(chunks, means, -1).amin(2, keepdim=True)
        return torch.cat([means[:, :, 0], similar], -1).to(kv.dtype)

    def _step(
        self,
        context: Context,
        layer: WorkingSet,
        marks: torch.Tensor,
        factors: torch.Tensor,
        query: torch.Tensor,
    ) -> Iterable[Rows]:
        chunks = logits_of(query, marks[..., :-1]).softmax(-1).sum(2).amax(1)
        outliers = (-marks[..., -1]).topk(int(self.outliers * chunks.shape[1])).indices
        chunks.scatter_(1, outliers, torch.inf)
        layer.choose(chunks.repeat_interleave(self.chunk_tokens, 1)[:, : layer.context_tokens])
        assert layer.tokens is not None
        tokens, count = layer.tokens.to(query.device), layer.context_tokens
        basis = factors[:, count:].unflatten(1, (len(tokens), -1)).transpose(0, 1)
        keys = factors.T[tokens].float() @ basis.float()
        keys = context.decoder.rope_at(tokens.flatten())(keys.flatten(0, 1)[:, None]).view_as(keys)
        return [Rows(torch.stack([keys, layer.values().float()], 2))]


def _components(context: Context) -> torch.Tensor:
    """[layers, 1, rank, tokens + channels]: the SVD of K before RoPE, over all heads of a layer."""
    layers = []
    for kv in context.kv_before_rope():
        keys = kv[:, :, 0].transpose(0, 1).flatten(1)
        left, sizes, right = torch.linalg.svd(keys.float(), full_matrices=False)
        layers.append(torch.cat([(left * sizes).T, right], 1).to(keys.dtype))
    return torch.stack(layers)[:, None]
