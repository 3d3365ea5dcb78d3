"""Measures the attention of documents while the engine computes them, for their variants' notes."""

from __future__ import annotations

from array import array
from collections.abc import Sequence

import torch

from terrace import DocumentId
from terrace.engines.core.documents.plan import Range
from terrace.engines.core.documents.repair import Model, Seen, attention
from terrace.engines.core.documents.search import Source
from terrace.engines.core.documents.variants import CONTEXT_MAX, Variant


class VariantMeter:
    """Attention is normalized over the tokens of documents, because the K of other tokens is only
    in the engine's cache."""

    def __init__(
        self,
        ranges: Sequence[Range],
        measured: Sequence[int],
        known: torch.Tensor,
        model: Model,
    ) -> None:
        """`measured`: indexes of documents. `known`: the positions, on the device, whose K the
        model has by the time that a later token attends to them."""
        self._ranges, self._known, self._model = ranges, known, model
        self._document = torch.full((ranges[-1][1] + 1,), -1, device=known.device)  # by position
        for number, (begin, end) in enumerate(ranges):
            self._document[begin:end] = number
        self._measured = torch.tensor(measured, device=known.device)
        # For each position, its attention to each document.
        self._sums = torch.zeros(len(self._document), len(ranges), device=known.device)

    def watch(self, seen: Seen) -> None:
        documents = self._document[seen.positions.clamp(max=len(self._document) - 1)]
        queries = torch.isin(documents, self._measured).nonzero()[:, 0]
        if not len(queries):
            return
        known = self._known[self._known <= seen.positions.max()]
        keys, owners = self._model.stored_k(seen.layer, known), self._document[known]
        for positions, each in attention(seen, queries, keys, known):
            self._sums[positions] += torch.zeros_like(self._sums[positions]).index_add(
                1, owners, each
            )

    def variant(self, number: int, name: DocumentId, sources: Sequence[Source]) -> Variant:
        """After the document was computed. All ranks call it."""
        begin, end = self._ranges[number]
        sums = self._model.sum_over_ranks(self._sums[begin:end])
        totals = sums.sum(0).tolist()
        lengths = [last - first for first, last in self._ranges[:number]]
        impact = Variant.impact_of(totals[:number], totals[number], lengths, end - begin)
        before = tuple((sources[i].mark, totals[i]) for i in range(number))[-CONTEXT_MAX:]
        return Variant(name, before, impact, array("f", sums[:, :number].sum(1).tolist()))
