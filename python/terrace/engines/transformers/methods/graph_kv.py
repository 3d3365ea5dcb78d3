"""Graph-KV (NeurIPS 2025)."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from terrace.engines.transformers.plan import (
    Plan,
    Tokens,
    attending,
    behind,
    place_prefix,
    place_together,
    shared_part,
)


@dataclass(frozen=True)
class GraphKv:
    """`sources` maps the index of a target to the indexes of the documents that it attends to.

    The first round computes the sources and the documents without an edge, each on its own. The
    second computes each target over the first-round KV of its sources, so cycles are allowed. The
    documents of a round share their positions, and the question attends to both rounds.

    The second round begins `span` positions after the first, or behind its longest document if that
    is longer. A fixed span keeps a target's id independent of documents that are not its sources.
    With `behind_prefix` both rounds attend to the prefix, too."""

    sources: Mapping[int, Collection[int]]
    span: int = 0
    behind_prefix: bool = False

    def plan(self, prefix: Tokens, documents: Sequence[Tokens], question: Tokens) -> Plan:
        targets = {target: set(sources) for target, sources in self.sources.items() if sources}
        sources, indexes = set().union(*targets.values()), range(len(documents))
        for index in (*self.sources, *sources):
            if index not in indexes:
                raise ValueError(
                    f"GraphKv names the document {index!r}, but the request has {len(documents)} "
                    "documents, counted from 0"
                )
        lead = prefix if self.behind_prefix else ()
        segments, placed_lead = behind(lead, documents), place_prefix(shared_part(lead))
        first = [segments[i] for i in indexes if i in sources or i not in targets]
        span = max([self.span, *(len(segment.tokens) for segment in first)])
        second = [
            attending(
                placed_lead + place_together((segments[i] for i in own), len(lead)),
                len(lead) + span,
                documents[target],
            )
            for target, own in targets.items()
        ]
        rounds = place_together(first, len(prefix)) + place_together(second, len(prefix) + span)
        return Plan(place_prefix(prefix) + rounds, question)
