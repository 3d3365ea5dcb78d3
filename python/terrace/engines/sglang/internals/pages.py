"""Where K and V lie in the pages of SGLang's host pools."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch

import terrace
from terrace.engines.core.coded_store import NotCodable, PageLayout
from terrace.engines.sglang.internals.storage import pieces_of
from terrace.hot_cold import CODED_DTYPES

# The axes of a buffer, the outermost first: page, layer, token of the page, head, channel.
_AXES = {
    "layer_first": "lpthc",
    "page_first": "ptlhc",
    "page_first_direct": "plthc",
    "page_head": "phtlc",
}
_VALUE_BYTES = 2


def blocks_of(pool: Any, host_indices: Any, pages: int) -> tuple[terrace.Pool, list[int]]:
    """These pages as blocks, in any layout. Some pools move their pages, so the result is valid
    only for the current call of SGLang. ValueError: the pieces of the pages follow no strides."""
    meta = pool.get_page_buffer_meta(host_indices)
    addresses, lengths = (np.array(each, np.int64).reshape(pages, -1) for each in meta)
    addresses, lengths = addresses[:, lengths[0] > 0], lengths[:, lengths[0] > 0]
    lowest = addresses.min(axis=0)
    offsets = addresses - lowest
    strides = np.maximum(np.gcd.reduce(offsets), lengths[0])
    ids = offsets[:, 0] // strides[0]
    if (np.outer(ids, strides) != offsets).any() or (lengths != lengths[0]).any():
        raise ValueError(f"the pages of a {type(pool).__name__} are irregular: set run_tokens to 0")
    blocks, planes = int(ids.max()) + 1, np.stack([lowest, strides, lengths[0]], 1).tolist()
    described = [terrace.Plane(at, stride, size, blocks, 0) for at, stride, size in planes]
    return terrace.Pool(described), ids.tolist()


def layout_of(pool: Any) -> PageLayout:
    """A chunk has the K of all layers of a page, then their V, each in the order of the pool. The
    namespace sees them as the heads of one layer, because some layouts interleave layers."""
    latent = hasattr(pool, "kv_lora_rank")
    unknown = NotCodable(f"Terrace does not know where K and V are in a {type(pool).__name__}")
    if not (latent or hasattr(pool, "head_num")) or getattr(pool, "kv_buffer", None) is None:
        raise unknown
    if pool.layout not in _AXES:
        raise NotCodable(f"its layout is {pool.layout}, not one of {', '.join(_AXES)}")
    if (dtype := CODED_DTYPES.get(str(pool.dtype))) is None:
        raise NotCodable(f"its type is {pool.dtype}, not bfloat16 or float16")
    axes, layers, tokens = _AXES[pool.layout], pool.layer_num, pool.page_size
    buffers, heads = ([pool.kv_buffer], 1) if latent else (pool.kv_buffer, pool.head_num)
    segments: list[terrace.Plane] = []
    planes: list[terrace.CodedPlane] = []
    for v, buffer in enumerate(buffers):
        sizes = {"p": pool.page_num, "l": layers, "t": tokens, "h": heads, "c": buffer.shape[-1]}
        step = dict(zip(axes, buffer.view([sizes[axis] for axis in axes]).stride(), strict=True))
        offset = sum(segment.block_bytes for segment in segments)
        run, layer_bytes = step["p"] * _VALUE_BYTES, step["l"] * _VALUE_BYTES
        apart = axes[0] == "l"  # each layer has its own run of a page's bytes
        segments += [
            terrace.Plane(buffer.data_ptr() + i * layer_bytes, run, run, sizes["p"], 0, bool(v))
            for i in range(layers if apart else 1)
        ]
        planes += [
            terrace.CodedPlane(
                offset + i * (run if apart else layer_bytes),
                (tokens, heads, sizes["c"]),
                (step["t"], step["h"], 1),
                keys=not v,
                dtype=dtype,
                first_head=i * heads,
            )
            for i in range(layers)
        ]
    # Some pools keep further bytes in their pages, such as scales.
    first_page = pieces_of(pool, torch.arange(tokens))
    if _joined([(each.address, each.block_bytes) for each in segments]) != _joined(first_page):
        raise unknown
    k_size, v_size = planes[0].shape[2], planes[-1].shape[2]
    if latent:
        layer = terrace.Layer(layers, k_size, dtype, "mla")
    else:
        layer = terrace.Layer(layers * heads, k_size, dtype, v_head_dim=v_size)
    return PageLayout(layer, planes, terrace.Pool(segments))


def _joined(pieces: list[tuple[int, int]]) -> list[tuple[int, int]]:
    """The same bytes in the fewest pieces, each with address and length."""
    joined: list[tuple[int, int]] = []
    for address, length in sorted(pieces):
        if joined and sum(joined[-1]) == address:
            joined[-1] = joined[-1][0], joined[-1][1] + length
        else:
            joined.append((address, length))
    return joined
