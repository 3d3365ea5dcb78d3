"""A small convolutional network predicts the next attention from that of the last tokens, so that
the rows arrive while the model goes on (AttentionPredictor, NeurIPS 2025).

The history covers only the rows that the engine held. So every few tokens one attends to all rows.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
    pages_of,
)
from terrace.engines.transformers.importance.fetch.working_set import (
    WorkingSet,
    working_sets,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext

HISTORY, BLOCK_TOKENS = 8, 16
_LAYERS = ((16, 1, 3, 3), (32, 16, 3, 3), (1, 32, HISTORY, 1))  # the shapes of the convolutions


def blocks_of(attention: torch.Tensor) -> torch.Tensor:
    """[heads, queries, blocks] from [heads, queries, tokens]. The root lets small weights count."""
    return pages_of(attention.mT, BLOCK_TOKENS).amax(2).mT.sqrt()


def predicted(weights: Sequence[torch.Tensor], history: torch.Tensor) -> torch.Tensor:
    """[heads, blocks] from [heads, HISTORY, blocks]."""
    convolve, x = torch.nn.functional.conv2d, history[:, None]
    for weight in weights[:-1]:
        x = convolve(x, weight.to(x), padding=1).relu()
    return convolve(x, weights[-1].to(x))[:, 0, 0]


def train_predictor(runs: torch.Tensor, steps: int = 400) -> list[torch.Tensor]:
    """`runs` are results of blocks_of(), with more than HISTORY queries."""
    random = torch.Generator().manual_seed(0)
    weights = [torch.randn(shape, generator=random) for shape in _LAYERS]
    weights = [(each / each[0].numel() ** 0.5).requires_grad_() for each in weights]
    windows = runs.float().cpu().unfold(1, HISTORY + 1, 1).mT.flatten(0, 1)
    optimizer = torch.optim.Adam(weights, 3e-3)
    with torch.enable_grad():
        for _ in range(steps):
            batch = windows[torch.randint(len(windows), (32,), generator=random)]
            optimizer.zero_grad()
            (predicted(weights, batch[:, :-1]) - batch[:, -1]).square().mean().backward()
            optimizer.step()
    return [each.detach() for each in weights]


@dataclasses.dataclass(frozen=True)
class AttentionPredictor:
    kept_share: ClassVar[float] = 0.25
    weights: Sequence[torch.Tensor] = dataclasses.field(repr=False, compare=False)
    calibration: int = 8  # tokens from one full attention to the next

    def __post_init__(self) -> None:
        if tuple(each.shape for each in self.weights) != _LAYERS:
            raise ValueError(f"the weights of a predictor must have the shapes {_LAYERS}")

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        return [self._step_of(layer) for layer in working_sets(stored, kept, share)]

    def _step_of(self, layer: WorkingSet) -> Step:
        history: torch.Tensor | None = None
        age = 0

        def step(query: torch.Tensor) -> Iterable[Rows]:
            nonlocal history, age
            age += 1
            if layer.tokens is None or query.shape[2] > 1 or age >= self.calibration:
                age, (rows, tokens) = 0, layer.whole()
            else:
                rows, tokens = layer.rows(), layer.tokens
            latest = blocks_of(layer.attention(query[:, :, -HISTORY:], rows, tokens))
            before = latest[:, :1].expand(-1, HISTORY, -1) if history is None else history
            history = torch.cat([before, latest], 1)[:, -HISTORY:]
            blocks = predicted(self.weights, history)
            layer.choose(blocks.repeat_interleave(BLOCK_TOKENS, 1)[:, : layer.context_tokens])
            return [rows]

        return step
