"""Finds K and V in the blocks of vLLM's caches, for the split codec.

The layout decides only which values share an exponent. So an error here could make `hot` worse,
but `exact` always gives back the bytes that it got.
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Callable, Iterator

import torch

import terrace
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.core.documents.paged_writer import PagedWriter
from terrace.engines.core.features import Refusal
from terrace.engines.core.layout import GroupLayout
from terrace.engines.vllm.internals.worker import Layer
from terrace.hot_cold import CODED_DTYPES

_TILE_CHANNELS = 64  # kernels/codec/split.h


def heads_per_tile(layer: Layer | None) -> int:
    """A shard with fewer heads would have padding in its parts."""
    if layer is None or layer.is_e4m3:
        return 1
    return _TILE_CHANNELS // math.gcd(_TILE_CHANNELS, layer.head_size)


def coded_planes(
    layout: GroupLayout, layer_of: Callable[[str], Layer | None], block_tokens: int, shards: int = 1
) -> tuple[terrace.CodedPlane, ...]:
    """`layout`: the first of the rank's `shards`. Raises Refusal."""
    names = {plane: name for name, plane in reversed(layout.plane_of.items())}
    runs = layout.pool().planes
    offsets = itertools.accumulate((run.block_bytes for run in runs), initial=0)
    placed = list(zip(runs, offsets, strict=False))
    planes: list[terrace.CodedPlane] = []
    first_head = 0
    for number, tensor in enumerate(layout.tensors):
        if (layer := layer_of(names.get(number, ""))) is None:
            raise Refusal("it has layers without K and V")
        if str(tensor.dtype) not in CODED_DTYPES and not layer.is_e4m3:
            raise Refusal(f"its type is {tensor.dtype}, not bfloat16, float16 or fp8_e4m3")
        own = [(run, offset) for run, offset in placed if run.layer == number]
        views = [view.chunk(shards, 2)[0] for view in _views(layer, tensor, block_tokens)]
        for view, keys in zip(views, (True, False), strict=False):
            # An attention kernel may divide a block into several smaller ones.
            for part, values in enumerate(view[: tensor.shape[1]]):
                planes += _planes(values, own, (first_head, part * len(values)), keys=keys)
        first_head += views[0].shape[2]
    return tuple(planes)


def _views(layer: Layer, tensor: torch.Tensor, block_tokens: int) -> list[torch.Tensor]:
    """K and V, or the latent of MLA, as [the kernel's blocks, tokens, heads, head size]."""
    tokens = block_tokens // tensor.shape[1]
    try:
        if layer.latent:
            return [tensor[0].view(-1, tokens, 1, layer.head_size)]
        if layer.is_e4m3:
            with torch.inference_mode():
                return _fp8_views(layer, tokens)
        shape = KvShape(1, layer.heads, layer.head_size, tensor.dtype)
        found = PagedWriter.probe(layer.cache, layer.write, shape, tokens, len(layer.cache))
    except (AttributeError, RuntimeError, ValueError) as error:
        raise Refusal(f"its attention backend does not show its layout: {error!r}") from error
    if found is None:
        raise Refusal("strides do not describe the layout of its attention backend")
    return [found.k_cache, found.v_cache]


def _fp8_views(layer: Layer, tokens: int) -> list[torch.Tensor]:
    """In vLLM's usual layout, which a pattern in block 1 confirms. Scales change its values, so
    only the zeros count."""
    cache = layer.cache.view(torch.uint8)
    views, before = list(cache.transpose(1, 2).split(layer.head_size, -1)), cache[1].clone()
    size, random = (2, tokens, layer.heads, layer.head_size), torch.Generator().manual_seed(1)
    pattern = torch.randint(2, size, generator=random, device="cpu").to(
        cache.device, torch.bfloat16
    )
    try:
        layer.write(pattern[0], pattern[1], torch.arange(tokens, 2 * tokens, device=cache.device))
        if not torch.equal(torch.stack([view[1] for view in views]) != 0, pattern != 0):
            raise Refusal("its attention backend has an unknown layout for fp8")
    finally:
        cache[1] = before
    return views


def _planes(
    values: torch.Tensor,
    runs: list[tuple[terrace.Plane, int]],
    place: tuple[int, int],
    *,
    keys: bool,
) -> Iterator[terrace.CodedPlane]:
    """One for `values` [tokens, heads, head size], or one for each head if they lie apart. `runs`:
    the contiguous bytes of block 0, with their offsets in the chunk."""
    tokens, heads, size = values.shape
    begin = values.data_ptr()
    end = values[-1, -1, -1].data_ptr() + values.element_size()
    for run, offset in runs:
        if run.address <= begin and end <= run.address + run.block_bytes:
            strides = values.stride(0), values.stride(1), values.stride(2)
            at = offset + begin - run.address
            dtype = CODED_DTYPES.get(str(values.dtype), "fp8_e4m3")
            yield terrace.CodedPlane(at, (tokens, heads, size), strides, keys, dtype, *place)
            return
    if heads == 1:
        raise Refusal("the values of one head lie apart in its blocks")
    for head in range(heads):
        yield from _planes(values[:, head : head + 1], runs, (place[0] + head, place[1]), keys=keys)
