"""Budgets: how many of its best rows each layer and KV head keeps. presses.py has two more."""

from __future__ import annotations

import abc
import dataclasses
from collections.abc import Callable
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.scores import SINKS
from terrace.engines.transformers.importance.tables import order_of


def rows_of(rows: int, share: float) -> int:
    """Rounds as kvpress does, which is given the share to drop."""
    return max(1, int(rows * (1 - (1 - share))))


def _ranks(scores: torch.Tensor) -> torch.Tensor:
    return order_of(scores).argsort().float()


def _shares_of_best(scores: torch.Tensor, count: int) -> torch.Tensor:
    """How many of the best `count` of all scores, [heads, tokens], each head has."""
    heads = scores.flatten().topk(count, sorted=False).indices // scores.shape[1]
    return heads.bincount(minlength=len(scores)).cpu()


class Budget(abc.ABC):
    reorders: ClassVar[bool] = False  # it overrides reorder(), and so needs a table of its own

    def reorder(self, context: Context, scores: torch.Tensor) -> torch.Tensor:
        """Other scores. They are stored, and counts() gets them."""
        return scores

    @abc.abstractmethod
    def counts(
        self, scores: Callable[[], torch.Tensor], shape: tuple[int, ...], share: float
    ) -> torch.Tensor:
        """[layers, heads] on the CPU, for a share of all rows. `scores` reads them from a node."""


@dataclasses.dataclass(frozen=True)
class Uniform(Budget):
    def counts(
        self, scores: Callable[[], torch.Tensor], shape: tuple[int, ...], share: float
    ) -> torch.Tensor:
        return torch.full(shape[:2], rows_of(shape[2], share))


@dataclasses.dataclass(frozen=True)
class Global(Budget):
    """All layers and heads compete, as in KVzip."""

    def counts(
        self, scores: Callable[[], torch.Tensor], shape: tuple[int, ...], share: float
    ) -> torch.Tensor:
        heads = scores().flatten(0, 1)
        dropped = int(heads.numel() * (1 - share))
        return _shares_of_best(heads, heads.numel() - dropped).view(shape[:2])


@dataclasses.dataclass(frozen=True)
class AdaKv(Budget):
    """The heads of a layer compete, and each gets `floor` of the mean for sure (NeurIPS 2025)."""

    floor: float = 0.2

    def counts(
        self, scores: Callable[[], torch.Tensor], shape: tuple[int, ...], share: float
    ) -> torch.Tensor:
        mean = rows_of(shape[2], share)
        sure = min(mean, max(int(self.floor > 0), int(mean * self.floor)))
        others = scores().sort(descending=True).values[..., sure:]
        return sure + torch.stack([_shares_of_best(x, shape[1] * (mean - sure)) for x in others])


@dataclasses.dataclass(frozen=True)
class Cake(Global):
    """A layer gets more if its attention is spread, and shifts from query to query (ICLR 2025)."""

    reorders = True
    window: int = 32
    temperatures: tuple[float, float] = (1.6, 0.6)  # of the spread and of the shift

    def preferences(self, context: Context) -> torch.Tensor:
        def see(_: int, attention: torch.Tensor) -> torch.Tensor:
            spread, shift = torch.special.entr(attention).sum(), attention.var(2).sum()
            return spread ** (1 / self.temperatures[0]) * shift ** (1 / self.temperatures[1])

        return context.observe_window(self.window, see).clamp(min=1e-20)

    def reorder(self, context: Context, scores: torch.Tensor) -> torch.Tensor:
        # One threshold on these gives each layer its window, and rows in proportion.
        return (self.window - _ranks(scores)) / self.preferences(context)[:, None, None]


@dataclasses.dataclass(frozen=True)
class Ladder(Uniform):
    """Each layer keeps other tokens, so that together they cover more (LaCache, ICML 2025). The
    tokens form rungs, and each layer begins one rung later than the layer before."""

    reorders = True
    rung_tokens: int = 8
    recent: int = 32

    def reorder(self, context: Context, scores: torch.Tensor) -> torch.Tensor:
        layers, _, tokens = context.shape
        position = torch.arange(tokens, device=scores.device)
        layer = torch.arange(layers, device=scores.device)[:, None, None]
        ladder = position / tokens - (position // self.rung_tokens - layer) % layers
        ladder[..., :SINKS] = ladder[..., tokens - self.recent :] = torch.inf
        return ladder.expand(context.shape)


@dataclasses.dataclass(frozen=True)
class Razor(Global):
    """Retrieval heads keep all tokens, and the others their best few (RazorAttention, ICLR 2025).
    The budget decides how many heads count as retrieval heads."""

    reorders = True
    local: float = 0.05  # the share of the tokens that every head keeps
    probe_tokens: int = 64

    def retrieval(self, context: Context) -> torch.Tensor:
        """[layers, heads]: in random tokens that come twice, the attention to the token's first
        occurrence (echo) and to the token after that (induction)."""
        vocabulary = context.decoder.model.config.vocab_size
        random = torch.Generator().manual_seed(0)
        tokens = torch.randint(vocabulary, (self.probe_tokens,), generator=random).tolist()

        def see(_: int, attention: torch.Tensor) -> torch.Tensor:
            echo, induction = (attention.diagonal(i, 2, 3)[..., SINKS:].mean(-1) for i in (0, 1))
            return torch.maximum(echo, induction).amax(1)

        return Context(context.decoder, None, tokens).observe(tokens, see)

    def reorder(self, context: Context, scores: torch.Tensor) -> torch.Tensor:
        share = _ranks(scores) / context.shape[2]
        heads = _ranks(self.retrieval(context).flatten()).view(*context.shape[:2], 1)
        return torch.where(share < self.local, 1 - share, -heads - share)
