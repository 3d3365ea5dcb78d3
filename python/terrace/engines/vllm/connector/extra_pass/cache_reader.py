"""Reads K and V from vLLM's cache, in whatever order the attention backend keeps them."""

from __future__ import annotations

import torch

from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.side_pass import SidePass

K, V = 0, 1
_BITS = {1: torch.uint8, 2: torch.int16, 4: torch.int32}  # by the bytes of a value


class CacheReader:
    def __init__(self, side: SidePass, scratch: int) -> None:
        """Overwrites the block `scratch` of the first layer. Raises Refusal."""
        self._side = side
        self._places = side.on_device(self._probe(scratch))

    def _probe(self, block: int) -> torch.Tensor:
        """For K and V: where in a block each element is. The backend writes the number of each
        element, one bit at a time. A bit is a sign, which survives every type and scale."""
        side = self._side
        size = (2, side.block_tokens, side.shape.heads, side.shape.head_size)
        numbers = torch.arange(torch.Size(size).numel())
        if side.cache(0)[block].numel() != len(numbers):
            raise Refusal("a block of the cache holds more than K and V")
        slots = side.slots(torch.tensor([block]), torch.arange(side.block_tokens))
        found = torch.zeros_like(numbers)
        for bit in range((len(numbers) - 1).bit_length()):
            signs = 1 - 2 * (numbers >> bit & 1)
            k, v = side.on_device(signs.to(side.shape.dtype).view(size))
            side.write(0, k, v, slots)
            found |= (side.read(0, [block]).float().flatten() < 0).long() << bit
        ordered, places = found.sort()
        if not torch.equal(ordered, numbers):
            raise Refusal("the attention backend keeps K and V in an unknown form")
        return places.view(2, -1)

    def read(self, layer: int, plane: int, blocks: torch.Tensor) -> torch.Tensor:
        """K after RoPE, or V, of all tokens in these blocks: [tokens, heads, head size], in the
        model's type. `blocks` is on the device."""
        side = self._side
        cache = side.cache(layer)
        bits = cache.view(_BITS[cache.itemsize])[blocks].flatten(1)
        values = bits.index_select(1, self._places[plane]).view(side.value_type)
        values = values.view(-1, side.shape.heads, side.shape.head_size).to(side.shape.dtype)
        return values.mul_(side.scales(layer)[plane])
