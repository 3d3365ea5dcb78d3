"""A small set serves most tokens. When the query has drifted, one token attends to all rows, and
that attention chooses the set anew (RefreshKV, ACL 2025)."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
    pooled,
)
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext


@dataclasses.dataclass(frozen=True)
class RefreshKv:
    kept_share: ClassVar[float] = 0.25
    stride: int = 5  # tokens between two comparisons of the query
    similarity: float = 0.85  # a lower cosine with the query of the last refresh causes the next
    pool: int = 7

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        return [self._step_of(layer) for layer in working_sets(stored, kept, share)]

    def _step_of(self, layer: WorkingSet) -> Step:
        refreshed: torch.Tensor | None = None
        age = 0

        def step(query: torch.Tensor) -> Iterable[Rows]:
            nonlocal refreshed, age
            age += 1
            last = query[:, :, -1].mean((0, 1))
            if refreshed is not None and query.shape[2] == 1:
                due = age % self.stride == 0
                if not due or torch.cosine_similarity(last, refreshed, 0) >= self.similarity:
                    return layer.later()
            refreshed, age = last, 0
            rows, tokens = layer.whole()
            layer.choose(pooled(layer.attention(query[:, :, -1:], rows, tokens)[:, 0], self.pool))
            return [rows]

        return step
