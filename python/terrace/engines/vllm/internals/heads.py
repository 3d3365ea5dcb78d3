"""Which heads and tokens of a layer's cache a rank has."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.groups import shards_max_of

_PIECES_MAX = 15  # of one head in one block: the inputs of a convolution, but not tokens


@dataclass(frozen=True)
class HeadView:
    """A part of a layer's cache, as [the kernel's blocks, heads, ...]."""

    tensor: torch.Tensor
    heads: int  # on this rank. 1: it cannot be divided
    shards_max: int | None  # further ranks have replicas. None: no rank has


@dataclass(frozen=True)
class Position:
    """A rank among those that divide the heads and tokens of a KV cache group."""

    rank: int
    ranks: int
    context_ranks: int = 1  # so many neighbours have the same heads, and other tokens

    def owners(self, shards_max: int | None) -> int:
        """The number of ranks with different heads. If that is unclear: all."""
        owners = min(self.ranks, shards_max or self.ranks)
        return owners if self.ranks % (owners * self.context_ranks) == 0 else self.ranks


def kv_heads_by_layer(models: Iterable[Any], ranks: int) -> dict[Any, int]:
    """For the modules beside a projection that gives several ranks the same head of K and V: the
    heads on all ranks. vLLM's specs do not say that."""
    heads: dict[Any, int] = {}
    for parent in (module for model in models for module in model.modules()):
        for child in parent.children():
            projection = getattr(child, "base_layer", child)  # LoRA wraps it
            replicas = getattr(projection, "num_kv_head_replicas", 1)
            if replicas > 1 and replicas * getattr(projection, "total_num_kv_heads", 0) == ranks:
                heads |= dict.fromkeys(parent.children(), ranks // replicas)
    return heads


def whole_views(cache: Any, shards_max: int | None) -> list[HeadView]:
    tensors = [cache] if isinstance(cache, torch.Tensor) else cache
    return [HeadView(tensor, 1, shards_max) for tensor in tensors]


def head_views(spec: Any, cache: Any, of_layer: int | None) -> list[HeadView]:
    """By the description that vLLM's own transfers between sizes use. `of_layer`: as
    HeadView.shards_max. Raises Refusal."""
    if shards_max_of(spec) == 1:
        return whole_views(cache, 1)
    if not hasattr(spec, "slice_for_tp_transfer"):
        raise Refusal("this release of vLLM does not say where the heads are in its cache")
    is_state = hasattr(spec, "shapes")
    if is_state and not getattr(spec, "component_specs", ()):
        raise Refusal("vLLM does not say where the heads are in this model's states")
    views = []
    for path, tensor in spec.slice_for_tp_transfer(cache).items():
        heads, part, shards_max = tensor.shape[1], spec, of_layer
        if heads > 1 and tensor.stride(1) < tensor.stride(2) and tensor.shape[2] > _PIECES_MAX:
            raise Refusal(
                "the cache has all heads of a token together; set VLLM_KV_CACHE_LAYOUT=LBHNC"
            )
        for name in path.split("/"):
            part = getattr(part, "components", {}).get(name, part)
            shards_max = shards_max_of(part) or shards_max
        views.append(HeadView(tensor, heads, shards_max))
    needed = spec.unpadded_page_size_bytes if is_state else cache[0].nbytes
    if sum(view.tensor[0].nbytes for view in views) != needed:
        raise Refusal("the cache has bytes that belong to no head")
    return views
