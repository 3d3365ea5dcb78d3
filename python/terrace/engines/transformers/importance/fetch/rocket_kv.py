"""Bounds of the keys of each page choose the pages for every query (RocketKV, ICML 2025)."""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable, Sequence
from typing import ClassVar

import torch

import terrace
from terrace.engines.transformers.importance.attention import (
    Rows,
    logits_of,
)
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext


@dataclasses.dataclass(frozen=True)
class RocketKv:
    kept_share: ClassVar[float] = 0.25
    page_tokens: int = 16
    channels: float = 0.5  # the share of them that counts: those in which the query is largest

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        table = stored.summary(f"bounds {self.page_tokens}", lambda: self._bounds(stored.context))
        bounds = stored.as_values(table).unflatten(2, (-1, 2, kept[0].kv.shape[-1]))
        layers = zip(working_sets(stored, kept, share), bounds, strict=True)
        return [functools.partial(self._step, *each) for each in layers]

    def upper_logits(self, query: torch.Tensor, bounds: torch.Tensor) -> torch.Tensor:
        """For each page. With all channels, no logit of its tokens is higher."""
        size = query.abs().sum(1, keepdim=True)
        used = size.topk(max(1, int(self.channels * size.shape[-1]))).indices
        query = query * torch.zeros_like(size).scatter_(-1, used, 1)
        return logits_of(torch.cat([query.clamp(max=0), query.clamp(min=0)], -1), bounds.flatten(2))

    def _bounds(self, context: Context) -> torch.Tensor:
        keys = context.kv[:, :, :, 0].cpu().contiguous()
        layers, heads, tokens, size = keys.shape
        bounds = keys.new_empty(layers, heads, -(-tokens // self.page_tokens), 2, size)
        shape = terrace.TableShape(layers * heads, tokens, size * keys.itemsize)
        dtype = context.decoder.shape.geometry()["layers"][0].dtype
        terrace.page_bounds(shape, dtype, keys, self.page_tokens, bounds)
        return bounds

    def _step(self, layer: WorkingSet, bounds: torch.Tensor, query: torch.Tensor) -> Iterable[Rows]:
        pages = self.upper_logits(query, bounds).log_softmax(-1).logsumexp((1, 2))
        layer.choose(pages.repeat_interleave(self.page_tokens, 1)[:, : layer.context_tokens])
        return layer.later()
