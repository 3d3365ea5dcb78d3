"""Keeps the budget also for the tokens after the context, in a long generation."""

from __future__ import annotations

import dataclasses

import torch


@dataclasses.dataclass(frozen=True)
class Eviction:
    """Each head keeps its latest tokens, and those that have got the most attention.

    The defaults are H2O. With `decay` 0 only the position counts, as in StreamingLLM. A decay just
    below 1 stands for SnapKV's window. A bin is HAE's: tokens wait in it, and attention that they
    get meanwhile can rescue them."""

    recent: int = 32  # twice as many tokens stay, however small the budget is
    decay: float = 1.0  # of the attention so far, for each new token
    bin: int = 1  # tokens are evicted when so many are over the budget

    def keep(self, weights: torch.Tensor, budget: int) -> torch.Tensor | None:
        """The indexes, in their order, of the tokens that stay; None: all. `weights` are [heads,
        tokens], oldest first."""
        count, tokens = max(budget, 2 * self.recent), weights.shape[1]
        if tokens < count + self.bin:
            return None
        age = torch.arange(tokens, 0, -1, device=weights.device).expand_as(weights)
        scores = torch.where(age <= self.recent, torch.inf, weights if self.decay else -age)
        return scores.topk(count).indices.sort().values
