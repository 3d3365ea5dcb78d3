"""The dropped rows in a short code. The engine holds the codes, and decodes one layer at a time."""

from __future__ import annotations

import abc
import functools
from collections.abc import Sequence

import torch

from terrace.engines.transformers.importance.attention import Rows, by_head
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext
from terrace.engines.transformers.importance.tables import Contents


class Coded(abc.ABC):
    @abc.abstractmethod
    def encode(self, context: Context) -> torch.Tensor:
        """[layers, heads, tokens, bytes]"""

    @abc.abstractmethod
    def decode(
        self, context: Context, layer: int, codes: torch.Tensor, tokens: torch.Tensor
    ) -> torch.Tensor:
        """[rows, K or V, head size], K after RoPE, from [rows, bytes]."""

    def open(self, stored: StoredContext, kept: Sequence[Kept]) -> list[Step]:
        context, device = stored.context, stored.context.decoder.device
        # In the reverse order of the KV, so that the dropped rows lie together.
        table = stored.table(
            f"{self!r} by {stored.order}", lambda: Contents(self.encode(context), -stored.scores())
        )
        dropped = ~torch.stack([each.mask(len(context.tokens)) for each in kept]).cpu()
        heads, tokens = dropped.flatten(0, 1).nonzero().T
        codes = table.read(lambda reader: reader.rows(heads, tokens)).to(device)
        counts = dropped.sum(2)
        sizes = counts.sum(1).tolist()
        layers = zip(codes.split(sizes), tokens.int().to(device).split(sizes), counts, strict=True)
        return [functools.partial(self._rows, context, i, each) for i, each in enumerate(layers)]

    def _rows(
        self, context: Context, layer: int, dropped: Sequence[torch.Tensor], _query: torch.Tensor
    ) -> list[Rows]:
        codes, tokens, counts = dropped
        if not len(codes):
            return []
        return by_head(self.decode(context, layer, codes, tokens), counts.tolist())
