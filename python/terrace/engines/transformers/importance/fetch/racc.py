"""A score keeps half of the budget. For each token a vector search among the other keys fills the
rest (RACC, 2025). The index is an inverted file: clusters of keys, found by their centres."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
    weights_of,
)
from terrace.engines.transformers.importance.clusters import clusters_of, means_of, sums_of
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.packing import packed, unpacked
from terrace.engines.transformers.importance.stored import Kept, StoredContext

_CLUSTERS_MAX = 1024  # so that the time to build them grows only with the tokens


@dataclasses.dataclass(frozen=True)
class Racc:
    kept_share: ClassVar[float] = 0.5
    cluster_tokens: int = 16  # on average

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        context, shape = stored.context, stored.context.decoder.shape
        count = min(_CLUSTERS_MAX, -(-len(context.tokens) // self.cluster_tokens))
        table = stored.summary(
            f"{count} clusters of keys", lambda: torch.stack([_index(x, count) for x in context.kv])
        )
        centres, clusters = unpacked(
            table, (shape.dtype, count * shape.head_size), (torch.int16, len(context.tokens))
        )
        layers = working_sets(stored, kept, share)
        indexes = zip(layers, centres.unflatten(2, (count, -1)), clusters, strict=True)
        return [functools.partial(_step, *each) for each in indexes]


def _index(kv: torch.Tensor, count: int) -> torch.Tensor:
    clusters = clusters_of(kv[:, :, 0], count)
    centres = means_of(sums_of(kv[:, :, 0], clusters, count))
    return packed(centres.flatten(1).to(kv.dtype), clusters.short())


def _step(
    layer: WorkingSet, centres: torch.Tensor, clusters: torch.Tensor, query: torch.Tensor
) -> Iterable[Rows]:
    layer.choose(weights_of(query, centres).gather(1, clusters.long()))
    return layer.later()
