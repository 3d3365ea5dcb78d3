"""The keys of a few probe heads choose the tokens for all heads of a layer (IMPRESS, FAST 2025).

If the probes disagree, the layer reads all its keys. The probe keys of the next layer arrive while
this one computes.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Callable, Iterable, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
    logits_of,
    weights_of,
)
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    start_heads,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext
from terrace.engines.transformers.importance.tables import Contents


@dataclasses.dataclass(frozen=True)
class Impress:
    kept_share: ClassVar[float] = 0.25
    probes: int = 3  # query heads
    exponent: float = 0.6  # on the similarity of random choices; the probes must exceed the result
    interval: int = 16  # a layer chooses for each prompt, and again after so many tokens

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        keys = stored.table("keys", lambda: Contents(stored.context.kv[:, :, :, 0])).offload()
        layers = working_sets(stored, kept, share)
        ages = [self.interval] * len(layers)
        ahead: dict[int, Callable[[], Sequence[torch.Tensor]]] = {}

        def step(layer: WorkingSet, query: torch.Tensor) -> Iterable[Rows]:
            ages[layer.layer] += 1
            if query.shape[2] == 1 and ages[layer.layer] < self.interval:
                return layer.later()
            ages[layer.layer] = 0
            probed, tokens = -(-self.probes // query.shape[1]), layer.context_tokens
            for each in layers[layer.layer : layer.layer + 2]:
                if each.layer not in ahead:
                    ahead[each.layer] = start_heads(keys, each.heads[:probed], tokens)
            probe_keys = stored.as_values(ahead.pop(layer.layer)()[0])
            logits = logits_of(query[:probed], probe_keys).flatten(0, 1)[: self.probes]
            votes = self.votes(logits.softmax(-1).mean(1), layer.count)
            if votes is None:
                others = stored.as_values(start_heads(keys, layer.heads[probed:], tokens)()[0])
                votes = weights_of(query, torch.cat([probe_keys, others]))
            layer.choose(votes.expand(len(query), -1))
            return layer.later()

        return [functools.partial(step, layer) for layer in layers]

    def votes(self, weights: torch.Tensor, count: int) -> torch.Tensor | None:
        """For each token, from the weights of each probe. None: they disagree."""
        chosen = torch.zeros_like(weights).scatter_(1, weights.topk(count).indices, 1)
        common = chosen @ chosen.T
        pairs = ~torch.eye(len(common), dtype=torch.bool, device=common.device)
        share = count / weights.shape[1]
        agree = (common / (2 * count - common))[pairs].mean() > (
            share / (2 - share)
        ) ** self.exponent
        return chosen.sum(0) + weights.mean(0) if agree else None
