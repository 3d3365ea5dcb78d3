"""Writes document KV into an engine's paged cache, with RoPE, in one pass.

An attention backend does not say where it keeps an element, and the shape of its cache can mislead.
So a probe lets the backend write, and looks where the elements arrive.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import torch

from terrace import kernels
from terrace.engines.core.documents.memory import KvShape

# The backend's own function: write(k, v, slots), with k and v [tokens, heads, head_size].
Write = Callable[[torch.Tensor, torch.Tensor, torch.Tensor], object]
_BITS = {torch.float32: torch.int32, torch.float16: torch.int16, torch.bfloat16: torch.int16}


@dataclass(frozen=True, eq=False)
class PagedWriter:
    """Has views [blocks, block_tokens, heads, head_size] of one layer's cache."""

    k_cache: torch.Tensor
    v_cache: torch.Tensor

    @staticmethod
    def probe(
        cache: torch.Tensor,
        write: Write,
        shape: KvShape,
        block_tokens: int,
        blocks: int,
        *,
        scratch: Sequence[int] = (),
    ) -> PagedWriter | None:
        """Finds the layout of one layer's cache, which has `blocks` blocks along one dimension.
        Writes to blocks 1 and 2 and restores them, so nothing else may use them meanwhile. With
        `scratch`, it overwrites those two blocks instead, and touches no other.

        Returns None if strides cannot describe the layout, if the cache has another type than
        `shape` or fewer than 3 blocks, or if the kernel does not run on its device."""
        if cache.dtype != shape.dtype or cache.dtype not in _BITS:
            return None
        if blocks < 3 or not kernels.runs_on(cache.device):
            return None
        with torch.inference_mode():
            size = blocks, block_tokens, shape.heads, shape.head_size
            return _Probe(cache, write, size, sorted(scratch) or [1, 2]).run(restore=not scratch)

    def write(  # noqa: PLR0917
        self,
        k: torch.Tensor,
        v: torch.Tensor,
        positions: torch.Tensor,
        slots: torch.Tensor,
        cos_sin: torch.Tensor,
        interleaved: bool,
    ) -> None:
        """Rotates K and writes K and V. terrace.kernels.scatter_with_rope has the arguments."""
        kernels.scatter_with_rope(
            k, v, positions, slots, cos_sin, self.k_cache, self.v_cache, interleaved=interleaved
        )


class _Probe:
    def __init__(
        self, cache: torch.Tensor, write: Write, size: tuple[int, int, int, int], two: list[int]
    ) -> None:
        """`size`: blocks, block_tokens, heads, head_size. `two`: ascending blocks to write to."""
        self._cache, self._write, self._size = cache, write, size
        self._two = slice(two[0], two[1] + 1, two[1] - two[0])
        in_block = torch.arange(size[1], device=cache.device)
        self._slots = torch.cat([block * size[1] + in_block for block in two])
        # The two blocks along each dimension that may count the blocks, and that block stride.
        self._regions = [
            (cache.movedim(dim, 0).unflatten(0, (-1, step))[self._two], step * cache.stride(dim))
            for dim, length in enumerate(cache.shape)
            if (step := length // size[0]) and length % size[0] == 0
        ]

    def run(self, *, restore: bool) -> PagedWriter | None:
        saved = [(region, region.clone()) for region, _ in self._regions if restore]
        try:
            for region, block_stride in self._regions:
                writer = self._derive(region, block_stride)
                if writer is not None and self._verify(writer):
                    return writer
            return None
        finally:
            for region, before in saved:
                region.copy_(before)

    def _store(self, kv: torch.Tensor) -> None:
        """kv: [K or V, 2 blocks, block_tokens, heads, head_size]"""
        self._write(kv[0].flatten(0, 1), kv[1].flatten(0, 1), self._slots)

    def _derive(self, region: torch.Tensor, block_stride: int) -> PagedWriter | None:
        """Marks the first element of K and of V, and its neighbour along each axis."""
        kv = self._cache.new_zeros((2, 2, *self._size[1:]))
        self._store(kv)
        bits = region.view(_BITS[region.dtype])  # padding may hold NaN, which equals nothing
        unmarked = bits.clone()
        axes = [axis for axis in range(4) if self._size[axis] > 1]
        steps = [[int(i == axis) for i in range(4)] for axis in (None, *axes)]
        marks = [(plane, *step) for plane in (0, 1) for step in steps]
        for number, mark in enumerate(marks, 1):
            kv[mark] = number
        self._store(kv)
        changed = (bits ^ unmarked).nonzero()
        if len(changed) != len(marks):
            return None
        numbers, order = region[changed.unbind(1)].sort()
        if numbers.tolist() != list(range(1, len(marks) + 1)):
            return None
        offsets = (changed[order].cpu() * torch.tensor(region.stride(), device="cpu")).sum(1)
        views = []
        for first, *neighbours in (offsets + region.storage_offset()).view(2, -1).tolist():
            strides = [1] * 4
            for axis, neighbour in zip(axes, neighbours, strict=True):
                strides[axis] = neighbour - first
            distance, strides[0] = strides[0], block_stride
            offset = first - self._two.start * block_stride
            if distance != self._two.step * block_stride or not self._inside(offset, strides):
                return None
            views.append(self._cache.as_strided(self._size, strides, offset))
        return PagedWriter(*views)

    def _inside(self, offset: int, strides: list[int]) -> bool:
        cache = self._cache
        begin = cache.storage_offset()
        last = begin + sum((n - 1) * s for n, s in zip(cache.shape, cache.stride(), strict=True))
        reach = sum((n - 1) * s for n, s in zip(self._size, strides, strict=True))
        return bool(min(strides) > 0 and begin <= offset and offset + reach <= last)

    def _verify(self, writer: PagedWriter) -> bool:
        """The views must show what the backend writes, and then what the kernel writes."""
        device = self._cache.device
        kv = self._cache.new_empty((2, 2, *self._size[1:]))
        kv[0].uniform_(1, 256, generator=torch.Generator(device).manual_seed(1))
        torch.neg(kv[0], out=kv[1])

        def holds(k: torch.Tensor, v: torch.Tensor) -> bool:
            two = self._two
            return bool(torch.equal(writer.k_cache[two], k) and torch.equal(writer.v_cache[two], v))

        self._store(kv)
        if not holds(kv[0], kv[1]):
            return False
        # Half a turn changes the sign of all that it rotates.
        pairs = self._size[3] // 2
        half_turn = kv.new_tensor([[-1.0] * pairs + [0.0] * pairs])
        k, positions = kv[0].flatten(0, 1), torch.zeros_like(self._slots)
        writer.write(k, k, positions, self._slots, half_turn, interleaved=False)
        kv[1, ..., 2 * pairs :] = kv[0, ..., 2 * pairs :]
        return holds(kv[1], kv[0])
