"""The tensors in which SGLang keeps its pages on the device.

SGLang describes only a few kinds of model to a linker. For the others, this module reads the
descriptions from which HiCache builds its host pools.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

import torch

from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals.storage import KV

_WINDOW, _STATE = "swa", "mamba"
# These are exact types, because a subclass may keep further bytes or renumber its pages.
_PLAIN = ("MHATokenToKVPool", "MHATokenToKOnlyPool", "MLATokenToKVPool", "DSATokenToKVPool")
_INNER_POOLS = {
    "SWAKVPool": {"full_kv_pool": KV, "swa_kv_pool": _WINDOW},
    "HybridLinearKVPool": {"full_kv_pool": KV},
    "MiniMaxSparseKVPool": {"main_pool": KV, "index_kv_pool": KV, "index_k_pool": KV},
}
_DESCRIBED_BY_SGLANG = ("DeepSeekV4TokenToKVPool", "MiniMaxM3Nvfp4KVPool")


@dataclass(frozen=True)
class DeviceGroup:
    """All tensors whose pages have the same numbers, in the order in which the model reads them."""

    name: str  # of SGLang's transfers
    tensors: list[torch.Tensor]  # each has the page as its first dimension
    layers: list[int]  # of each tensor
    page_slots: int  # indices that SGLang gives for a page
    replicated: bool  # all tensor-parallel ranks have the same bytes


@dataclass(frozen=True)
class _Buffer:
    group: str
    layer: int
    pages: torch.Tensor
    replicated: bool = False


def groups_of(params: Any, components: set[Any]) -> list[DeviceGroup]:
    """The first group has all tokens. The others are windows or states. Raises Refusal."""
    try:
        buffers = sorted(_buffers(params, components), key=lambda each: each.layer)
    except ValueError as error:  # SGLang says what its linkers cannot do
        raise Refusal(str(error)) from error
    by_name: dict[str, list[_Buffer]] = {KV: []}
    for buffer in buffers:
        if buffer.pages.numel():  # a layer may use the indexer of an earlier one
            by_name.setdefault(buffer.group, []).append(buffer)
    if not by_name[KV]:
        raise _unknown("a model without full attention")
    return [
        DeviceGroup(
            name,
            [each.pages for each in own],
            [each.layer for each in own],
            1 if name == _STATE else params.page_size,
            all(each.replicated for each in own),
        )
        for name, own in by_name.items()
    ]


def _buffers(params: Any, components: set[Any]) -> list[_Buffer]:
    from sglang.srt.mem_cache.hybrid_cache import linker_pool_assembler as assembler
    from sglang.srt.runtime_context import get_parallel

    if get_parallel().attn_dcp_size > 1:
        raise _unknown("decode context parallelism")
    allocator, page_tokens = params.token_to_kv_pool_allocator, params.page_size
    cache = allocator.get_kvcache()
    if type(cache).__name__ in _DESCRIBED_BY_SGLANG:
        pools = assembler.resolve_hybrid_device_pool_group(
            kvcache=cache, page_size=page_tokens, params=params, components=components
        )
        return [each for pool in pools.entries for each in _of_entry(pool, pools.rank_replicated)]
    buffers = list(_of_pool(cache, KV, page_tokens))
    if any(each.name == "MAMBA" for each in components):
        states = assembler._mamba_device_pool_entry(
            allocator.state, 0, params.mtp_draft_mamba_pools
        )
        buffers += _of_entry(states, False)
    if len({KV, *(each.group for each in buffers)}) != len(components):
        raise _unknown(f"a {type(cache).__name__} with {len(components)} kinds of layer")
    for draft in (*params.mtp_draft_device_pools, *params.sidecar_draft_device_pools):
        own = list(_of_pool(draft, KV, page_tokens))
        if getattr(draft, "follows_target_swa_ids", False) or any(b.group != KV for b in own):
            raise _unknown("a draft model with a sliding window")
        buffers += [replace(each, layer=0) for each in own]  # a draft model waits for no layer
    return buffers


def _of_pool(pool: Any, group: str, page_tokens: int) -> Iterator[_Buffer]:
    kind = type(pool).__name__
    if kind in _INNER_POOLS:
        for name, its_group in _INNER_POOLS[kind].items():
            if (inner := getattr(pool, name)) is not None:
                yield from _of_pool(inner, its_group, page_tokens)
        return
    if kind not in _PLAIN:
        raise _unknown(f"a {kind}")
    if pool.page_size != page_tokens:
        raise _unknown(f"a {kind} with pages of {pool.page_size} tokens, not {page_tokens}")
    for info in pool.get_device_pool_infos():
        held = info.buffer_info
        if getattr(held, "scales", None) or getattr(pool, "native_k_scale_buffer", None):
            raise _unknown(f"a {kind} with scales for blocks of values")
        parts, rows = _tensors_of(held, page_tokens)
        for tensors in parts:
            for layer, tensor in zip(info.layer_ids, tensors, strict=True):
                yield _Buffer(group, layer, _paged(tensor, rows), hasattr(pool, "kv_lora_rank"))


def _tensors_of(held: Any, page_tokens: int) -> tuple[list[Sequence[torch.Tensor]], int]:
    """Lists with a tensor for each layer, and how many of their rows a page has."""
    if hasattr(held, "page_views"):  # the keys of an indexer
        return [held.page_views()], 1
    if isinstance(held.buffers, tuple):  # the latents of MLA
        return [held.buffers], page_tokens
    if (layout := held.buffers.layout.value) not in ("nhd", "hnd"):
        raise _unknown(f"the layout {layout}")
    return [held.buffers.k, held.buffers.v], page_tokens if layout == "nhd" else 1


def _of_entry(entry: Any, replicated: bool) -> Iterator[_Buffer]:
    """`entry`: SGLang's DevicePoolEntry."""
    for tensors in entry.components:
        layers = [0] * len(tensors)  # all but the first tensor of a layer may be a draft model's
        for layer, own in sorted(entry.layer_mapping.items(), reverse=True):
            layers[own if isinstance(own, int) else own[0]] = 0 if entry.name == "draft" else layer
        for layer, tensor in zip(layers, tensors, strict=True):
            pages = _paged(tensor, entry._row_span)
            yield _Buffer(str(entry.indices_from_pool), layer, pages, replicated)


def _paged(tensor: torch.Tensor, rows: int) -> torch.Tensor:
    pages = len(tensor) // rows
    return tensor[: pages * rows].unflatten(0, (pages, rows))


def _unknown(what: str) -> Refusal:
    return Refusal(f"the linker does not support {what}; use the HiCache backend")
