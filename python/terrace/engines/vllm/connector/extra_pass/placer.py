"""Writes stored documents into vLLM's cache, with K rotated to the new positions."""

from __future__ import annotations

import functools
from collections.abc import Sequence

import torch

from terrace.engines.core.documents.paged_writer import PagedWriter
from terrace.engines.vllm.internals.side_pass import SidePass


class Placer:
    """With the library's fused kernel, or else with the model's RoPE module and vLLM's backend."""

    def __init__(self, side: SidePass, scratch: list[int] | None = None) -> None:
        """`scratch`: two blocks in which it finds the layout for the fused kernel."""
        self._side = side
        self._writers = [
            self._probe(layer, scratch) if scratch else None for layer in range(side.shape.layers)
        ]
        self.fused = all(self._writers)

    def _probe(self, layer: int, scratch: list[int]) -> PagedWriter | None:
        side = self._side
        cache, write = side.cache(layer), functools.partial(side.write, layer)
        return PagedWriter.probe(
            cache, write, side.shape, side.block_tokens, len(cache), scratch=scratch
        )

    def place(
        self, layer: int, kv: Sequence[torch.Tensor], positions: torch.Tensor, slots: torch.Tensor
    ) -> None:
        """`kv`: K before RoPE and V, each [tokens, heads, head size]. All are on the device."""
        k, v = kv
        if (writer := self._writers[layer]) is None:
            self._side.write(layer, self._side.rotated(layer, k, positions), v, slots)
        else:
            writer.write(k, v, positions, slots, *self._side.rope_table(layer))
