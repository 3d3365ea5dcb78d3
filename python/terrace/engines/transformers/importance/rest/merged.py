"""A few merged tokens stand for the dropped ones (ZSMerge, 2025; one in RazorAttention).

The tokens of a head form clusters of similar keys, and a node holds the sum of each. A reader
subtracts the rows that it keeps, so one small table serves every budget.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

import torch

from terrace.engines.transformers.importance.attention import Rows
from terrace.engines.transformers.importance.clusters import clusters_of, means_of, sums_of
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.packing import packed, unpacked
from terrace.engines.transformers.importance.stored import Kept, StoredContext


@dataclasses.dataclass(frozen=True)
class Merged:
    slots: int = 8  # merged tokens of each head

    def __post_init__(self) -> None:
        if not 1 <= self.slots <= 256:
            raise ValueError(f"slots is {self.slots}; it must be 1 to 256")

    def open(self, stored: StoredContext, kept: Sequence[Kept]) -> list[Step]:
        context = stored.context
        table = stored.summary(repr(self), lambda: torch.stack([*map(self._summary, context.kv)]))
        size = self.slots * (2 * context.decoder.shape.head_size + 1)
        sums, clusters = unpacked(table, (torch.float32, size), (torch.uint8, context.shape[2]))
        return [*map(self._step, sums.unflatten(2, (self.slots, -1)), clusters.long(), kept)]

    def _summary(self, kv: torch.Tensor) -> torch.Tensor:
        clusters = clusters_of(kv[:, :, 0], self.slots)
        sums = sums_of(kv.flatten(2), clusters, self.slots)
        return packed(sums.flatten(1), clusters.to(torch.uint8))

    def _step(self, sums: torch.Tensor, clusters: torch.Tensor, kept: Kept) -> Step:
        heads = zip(kept.kv.split(kept.counts), kept.tokens.split(kept.counts), strict=True)
        for head, (kv, tokens) in enumerate(heads):
            sums[head] -= sums_of(kv.flatten(1)[None], clusters[None, head, tokens], self.slots)[0]
        kv = means_of(sums).unflatten(2, (2, -1)).to(kept.kv.dtype)
        # With log(n) on its logit, one token counts as n equal ones.
        merged = [Rows(kv, sums[:, None, None, :, -1].log())]
        return lambda _: merged
