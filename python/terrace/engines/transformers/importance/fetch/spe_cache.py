"""Keys of two bits choose the exact rows for the next token, which arrive while the model goes on
(SpeCache, ICML 2025)."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
    pages_of,
    pooled,
    weights_of,
)
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.packing import packed, unpacked
from terrace.engines.transformers.importance.stored import Kept, StoredContext

_GROUP = 32  # tokens that share the range of a channel
_SHIFTS = (0, 2, 4, 6)


@dataclasses.dataclass(frozen=True)
class SpeCache:
    kept_share: ClassVar[float] = 0.25
    pool: int = 5  # the next query attends to neighbours of what this one does

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        context, size = stored.context, stored.context.decoder.shape.head_size
        table = stored.summary("2-bit keys", lambda: torch.stack([*map(quantized, context.kv)]))
        groups = table.unflatten(2, (-(-len(context.tokens) // _GROUP), size, -1))
        layers = zip(working_sets(stored, kept, share), groups, strict=True)
        return [functools.partial(self._step, *each) for each in layers]

    def _step(self, layer: WorkingSet, groups: torch.Tensor, query: torch.Tensor) -> Iterable[Rows]:
        keys = dequantized(groups)[:, : layer.context_tokens]
        if layer.tokens is None or query.shape[2] > 1:
            layer.choose(weights_of(query, keys))
        rows = layer.rows()
        layer.choose(pooled(weights_of(query[:, :, -1:], keys), self.pool))
        return [rows]


def quantized(kv: torch.Tensor) -> torch.Tensor:
    """The keys of a layer as [heads, groups, channels, bytes]."""
    groups = pages_of(kv[:, :, 0].float(), _GROUP).mT
    low, high = groups.aminmax(dim=-1, keepdim=True)
    step = (high - low) / 4
    levels = ((groups - low) / step).nan_to_num().clamp(0, 3).to(torch.uint8).chunk(4, -1)
    codes = sum(part << shift for part, shift in zip(levels, _SHIFTS, strict=True))
    return packed(codes, torch.cat([low + step / 2, step], -1).half())


def dequantized(groups: torch.Tensor) -> torch.Tensor:
    """[heads, tokens, channels]"""
    codes, ranges = unpacked(groups, (torch.uint8, _GROUP // 4), (torch.float16, 2))
    levels = torch.cat([codes >> shift & 3 for shift in _SHIFTS], -1)
    first, step = ranges.float().chunk(2, -1)
    return (first + step * levels).mT.flatten(1, 2)
