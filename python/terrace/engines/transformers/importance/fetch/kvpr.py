"""Exact decoding over offloaded KV (KVPR, ACL Findings 2025). It ignores the budget.

For each token the engine reads all layers, each while the one before computes. A part of the tokens
comes as the inputs of the layer, from which the engine computes K and V while the others arrive.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Callable, Iterator, Sequence
from typing import ClassVar

import torch

from terrace.engines.transformers.importance.attention import (
    Rows,
)
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.fetch.working_set import (
    start_heads,
)
from terrace.engines.transformers.importance.method import Step
from terrace.engines.transformers.importance.stored import Kept, StoredContext
from terrace.engines.transformers.importance.tables import Contents


@dataclasses.dataclass(frozen=True)
class Kvpr:
    kept_share: ClassVar[float] = 0.0
    # The share of the tokens that come as inputs. None do if an input is as large as its K and V.
    recomputed: float = 0.5

    def __post_init__(self) -> None:
        if not 0 <= self.recomputed < 1:
            raise ValueError(f"recomputed is {self.recomputed}; it must be at least 0 and below 1")

    def open(self, stored: StoredContext, kept: Sequence[Kept], share: float) -> list[Step]:
        context, decoder = stored.context, stored.context.decoder
        layers, heads, tokens = context.shape
        shorter = decoder.model.config.hidden_size < 2 * heads * decoder.shape.head_size
        computed = int(tokens * self.recomputed) if shorter else 0
        inputs = stored.table(f"last {computed} inputs", lambda: _inputs(context, computed))
        kv = stored.table("kv", lambda: Contents(context.kv))
        tables = [(inputs, 1, computed)] * bool(computed) + [(kv, heads, tokens - computed)]
        for table, _, _ in tables:
            table.offload()
        rotate = decoder.rope(tokens - computed, computed)

        def start(layer: int) -> list[Callable[[], Sequence[torch.Tensor]]]:
            return [start_heads(t, range(layer * h, (layer + 1) * h), n) for t, h, n in tables]

        ahead = {0: start(0)}

        def step(layer: int, _query: torch.Tensor) -> Iterator[Rows]:
            reads = ahead.pop(layer, None) or start(layer)
            ahead[(layer + 1) % layers] = start((layer + 1) % layers)
            if computed:
                x = stored.as_values(reads[0]()[0][0])
                k, v = (decoder.project(layer, what, x) for what in "kv")
                yield Rows(torch.stack([rotate(k), v], 2).transpose(0, 1))
            yield Rows(stored.as_kv(reads[-1]()[0]))

        return [functools.partial(step, layer) for layer in range(layers)]


def _inputs(context: Context, count: int) -> Contents:
    layers: list[torch.Tensor] = []

    def note(_module: object, _arguments: object, options: dict[str, torch.Tensor]) -> None:
        layers.append(options["hidden_states"][:, -count:].clone())

    with contextlib.ExitStack() as hooks:
        for module in context.decoder.attentions:
            hooks.enter_context(module.register_forward_pre_hook(note, with_kwargs=True))
        context.keep(context.prefill())
    return Contents(torch.stack(layers))
