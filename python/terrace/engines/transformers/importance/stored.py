"""The scores and the ranked KV of one context, and the small tables of its plug-ins."""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import NamedTuple

import torch

from terrace.engines.transformers.importance.budgets import Budget
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.scores import Score
from terrace.engines.transformers.importance.table_group import TableGroup
from terrace.engines.transformers.importance.tables import Contents, Tables

_BANDS = 32


class Kept(NamedTuple):
    """The rows that a budget keeps in one layer, head after head."""

    kv: torch.Tensor  # [rows, K or V, head size]
    tokens: torch.Tensor
    counts: list[int]  # of each head

    def mask(self, tokens: int) -> torch.Tensor:
        """[heads, tokens]"""
        mask = torch.zeros(len(self.counts), tokens, dtype=torch.bool, device=self.kv.device)
        heads = torch.repeat_interleave(torch.tensor(self.counts, device=self.kv.device))
        mask[heads, self.tokens] = True
        return mask


class StoredContext(TableGroup):
    def __init__(self, tables: Tables, context: Context, score: Score, budget: Budget) -> None:
        super().__init__(tables, context)
        self._score, self._budget = score, budget
        # Budgets that do not change the order share one table.
        self.order = f"{score!r} {budget!r}" if budget.reorders else repr(score)
        self.kv = self.table(f"kv by {self.order}", self._ranked_kv)

    def summary(self, name: str, make: Callable[[], torch.Tensor]) -> torch.Tensor:
        """Reads a small table whole. `make` gives [layers, heads, ...]; the result has its bytes as
        [layers, heads, bytes]."""
        table = self.table(name, lambda: Contents(make()[:, :, None]))
        rows = table.read(lambda reader: reader.first([1] * reader.shape.heads)[0])
        return rows.unflatten(0, (self.context.shape[0], -1)).to(self.context.decoder.device)

    def scores(self) -> torch.Tensor:
        """[layers, heads, tokens]: they give the order of `kv`."""
        stored = functools.partial(self._stored_scores, repr(self._score), self._score.scores)
        if not self._budget.reorders:
            return stored()
        return self._stored_scores(self.order, lambda of: self._budget.reorder(of, stored()))

    def kept(self, share: float) -> list[Kept]:
        """For each layer."""
        decoder = self.context.decoder
        counts = self._budget.counts(self.scores, self.context.shape, share)
        rows, tokens = self.kv.read(lambda reader: reader.first(counts.flatten().tolist()))
        sizes = counts.sum(1).tolist()
        layers = self.as_kv(rows).split(sizes), tokens.int().to(decoder.device).split(sizes)
        return [*map(Kept, *layers, counts.tolist())]

    def as_kv(self, rows: torch.Tensor) -> torch.Tensor:
        """[..., K or V, head size] on the model's device, from rows of bytes."""
        return self.as_values(rows).unflatten(-1, (2, -1))

    def as_values(self, rows: torch.Tensor) -> torch.Tensor:
        decoder = self.context.decoder
        return rows.view(decoder.shape.dtype).to(decoder.device)

    def _stored_scores(self, name: str, make: Callable[[Context], torch.Tensor]) -> torch.Tensor:
        def checked() -> torch.Tensor:
            scores = make(self.context).float()
            if scores.shape != self.context.shape or scores.isnan().any():
                raise ValueError(
                    f"{name} gives scores of the shape {tuple(scores.shape)}; they must be numbers "
                    f"of the shape {self.context.shape}"
                )
            return scores

        return self.summary(f"scores {name}", checked).view(torch.float32)

    def _ranked_kv(self) -> Contents:
        scores, budget = self.scores(), self._budget

        def band_ends() -> torch.Tensor:
            shares = (band / _BANDS for band in range(1, _BANDS))
            ends = [budget.counts(lambda: scores, scores.shape, share) for share in shares]
            return torch.stack(ends).cummax(0).values

        return Contents(self.context.kv, scores, band_ends)
