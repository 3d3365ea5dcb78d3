"""HiCache's interface for storage backends: its ranks, its host pools and its operations."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch
from sglang.srt.mem_cache import hicache_storage

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals.identity import minor_release

Backend: Any = hicache_storage.HiCacheStorage
KV = "kv"  # the first pool; SGLang's names of pools are texts


def options_of(config: Any) -> Mapping[str, Any]:
    """The adapter's own."""
    return config.extra_config or {}


def refusal_of(config: Any) -> str:
    """Why the adapter cannot serve this kind of store. Empty: it can."""
    for name in ("unified_suffixes", "unified_pool_plans", "kv_sharded_store"):  # since 1.0
        if getattr(config, name, None):
            return f"the adapter stores the pages of each rank; it does not support {name}"
    return ""


class Ranks:
    """Of one engine. With MLA all tensor-parallel ranks have the same KV."""

    def __init__(self, config: Any) -> None:
        replicated = getattr(config, "is_rank_replicated", None)  # since 1.0
        self._replicated = config.is_mla_model if replicated is None else replicated
        self._own, self._count = config.tp_rank, config.tp_size
        self.model: str = config.model_name or "unnamed"
        # By kind: this rank, and how many have different KV.
        self.places: dict[str, list[int]] = {
            "pipeline": [config.pp_rank, config.pp_size],
            "context": [config.attn_cp_rank, config.attn_cp_size],
            "tensor": [0, 1] if self._replicated else [self._own, self._count],
            "decode context": [getattr(config, "dcp_rank", 0), getattr(config, "dcp_size", 1)],
        }
        self.several = self._count > 1 or any(count > 1 for _, count in self.places.values())
        # False: another rank asks for the same keys.
        self.asks_first: bool = not self._replicated or self._own == 0

    def suffix(self, name: str, pool: Any) -> str:
        """Of the names of a pool's objects. Ranks with the same KV still have their own Mamba
        state, and their own heads of a draft model without MLA."""
        own_heads = name.startswith("draft") and self._replicated and hasattr(pool, "head_num")
        differs = name == hicache_storage.PoolName.MAMBA or (own_heads and self._count > 1)
        return f".{self._own}of{self._count}" if differs else ""


def describe(pool: Any) -> dict[str, Any]:
    """What decides the bytes of the first pool's pages."""
    return {
        "layers": [pool.start_layer, pool.end_layer],
        "dtype": str(pool.dtype),
        "layout": pool.layout,
        "page_tokens": pool.page_size,
        "token_bytes": pool.size_per_token,
        "sglang": minor_release(),
    }


def count_pages(pool: Any) -> int:
    return int(getattr(pool, "size", 0) // pool.page_size)


def has_no_bytes(pool: Any) -> bool:
    """As the KV pool of DeepSeek V4, whose other pools say what is there."""
    return getattr(pool, "kv_buffer", ()) is None


def pieces_of(pool: Any, host_indices: Any) -> list[tuple[int, int]]:
    """The address and the length of each contiguous piece of these pages, page after page."""
    return list(zip(*pool.get_page_buffer_meta(host_indices), strict=True))


def check_addresses(name: str, pool: Any) -> None:
    """Some pools say only in use that they have no addresses for their pages. Raises Refusal."""
    # A pool that shares its memory with others has addresses only for allocated pages.
    taken = pool.alloc(pool.page_size) if hasattr(pool, "_shared_backing") else None
    try:
        pieces_of(pool, torch.arange(pool.page_size, device="cpu") if taken is None else taken)
    except Exception as error:
        raise Refusal(f"SGLang gives no addresses for its pool {name!s}: {error!r}") from error
    finally:
        if taken is not None:
            pool.free(taken)


def buffers_of(pool: Any) -> list[Any]:
    """The tensors in which a host pool has its pages."""
    several = getattr(pool, "get_hybrid_pool_buffer", None)
    buffers = several() if several is not None else [getattr(pool, "kv_buffer", None)]
    tensors = [t for each in buffers for t in (each if isinstance(each, list) else [each])]
    return [tensor for tensor in tensors if tensor is not None and tensor.numel()]


@dataclass(frozen=True)
class Transfer:
    """Pages of one pool."""

    pool: str
    keys: list[str]
    host_indices: Any
    trailing: int | None  # how many of its last pages a prefix needs. 0: all. None: it needs none

    @staticmethod
    def of(theirs: Any) -> Transfer:
        keys, policies = theirs.keys or [], hicache_storage.PoolHitPolicy
        needed = {policies.ALL_PAGES: 0, policies.TRAILING_PAGES: max(1, len(keys))}
        return Transfer(theirs.name, keys, theirs.host_indices, needed.get(theirs.hit_policy))


def found(prefixes: list[int], by_pool: dict[str, int]) -> Any:
    """The answer to a lookup. `prefixes`: those that all pools allow, in pages."""
    return hicache_storage.PoolTransferResult(max(prefixes, default=0), by_pool, prefixes)


def nothing_found() -> Any:
    return hicache_storage.PoolTransferResult.empty()


def nothing_moved(transfers: list[Any]) -> dict[str, list[bool]]:
    """SGLang takes a pool without an answer for one that has failed."""
    return {
        each.name: [False] * len(getattr(each, "keys", None) or ())
        for each in transfers
        if hasattr(each, "name")
    }


@dataclass(frozen=True)
class Operation:
    """The prefetch or backup that this thread works on. SGLang passes only parts of it. A field is
    empty if it is unknown."""

    wanted: list[str]  # all pages of a prefetch
    stored: list[str]  # all pages of a backup
    before: list[str]  # the pages before those. A prefetch lacks the last edge of SGLang's tree
    last: str | None  # the page directly before a prefetch
    has_prefix: bool  # SGLang passes `before`
    theirs: object | None  # the same object in all calls for it

    @staticmethod
    def current(extra_info: Any = None) -> Operation:
        """Without hicache_storage_pass_prefix_keys, a lookup has only the last page before it."""
        theirs = find_in_callers("operation", "hash_value", "last_hash", "prefix_keys")
        before = getattr(theirs or extra_info, "prefix_keys", None)
        return Operation(
            getattr(theirs, "all_hash_values", None) or [],
            getattr(theirs, "hash_value", None) or [],
            before or [],
            getattr(theirs, "last_hash", None),
            before is not None,
            theirs,
        )
