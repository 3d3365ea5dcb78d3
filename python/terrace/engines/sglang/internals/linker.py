"""SGLang's interface for external linkers, and the tree of prefixes that calls it.

SGLang names only the pages that the device lacks, or those of one edge of its tree. Runs and
placement need the whole prompt, so this module reads the rest from the callers.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import torch
from sglang.srt.mem_cache.unified_cache import unified_cache_linker

from terrace.engines.core.callers import calls_with, find_in_callers
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import needs
from terrace.engines.sglang.internals.storage import KV

Linker: Any = unified_cache_linker.UnifiedCacheLinker


@dataclass(frozen=True)
class Question:
    """A lookup of one request."""

    request: object  # SGLang's; it stays the same for all lookups and saves
    hashes: list[str]  # of all full pages of the prompt
    wanted: range  # the pages that SGLang would load
    trailing: dict[str, int]  # how many last pages of a window or a state a prefix needs


@dataclass(frozen=True)
class Edge:
    """Pages that SGLang has added to its tree. It keeps them and all before them on the device."""

    request: object | None
    hashes: list[str]  # from the prompt's first page to the edge's last
    first: int  # the edge's first page
    slots: dict[str, torch.Tensor]  # by group, of its last pages; in the first group of all pages


def slots_of(transfers: list[Any]) -> dict[str, torch.Tensor]:
    """By group: the indices of its tokens or states on the device."""
    return {str(each.name): each.device_indices for each in transfers}


def hashes_of(transfers: list[Any]) -> list[str]:
    return next(list(each.keys) for each in transfers if each.name == KV)


class Tree:
    """Only for the scheduler's thread."""

    def __init__(self, params: Any) -> None:
        """Call it while SGLang attaches the linker. Raises Refusal."""
        attachment = find_in_callers("self", "_cache", "_build_linker")
        if attachment is None:
            raise Refusal("the linker cannot find SGLang's tree of prefixes")
        self.cache = attachment._cache
        if missing := needs.missing_for_linker(tree=self.cache, params=params):
            raise Refusal(missing)
        self.page_tokens: int = params.page_size
        # Of the ranks that serve the same requests.
        own, count = 0, 1
        if torch.distributed.is_initialized():
            group = params.attn_tp_cache_group or params.tp_cache_group
            own, count = torch.distributed.get_rank(group), torch.distributed.get_world_size(group)
        self.context_ranks: int = params.attn_cp_size
        self.rank: int = params.attn_cp_rank * count + own
        self.ranks: int = self.context_ranks * count

    def question(self, transfers: list[Any]) -> Question:
        from sglang.srt.mem_cache.radix_cache import RadixKey
        from sglang.srt.mem_cache.utils import get_storage_hash_str

        request, match = next(calls_with("req", "result"))
        before = self._path(match.last_device_node) if match.device_prefix_len else []
        hashes, size = before + hashes_of(transfers), self.page_tokens
        wanted = range(len(before), len(hashes))
        # SGLang leaves out the page with the last token, which may name a run.
        tokens = request.origin_input_ids + request.output_ids
        key = RadixKey.from_req(request, tokens, is_bigram=self.cache.tree_core.is_eagle)
        if len(rest := key[len(hashes) * size : len(key) // size * size]):
            hashes += get_storage_hash_str(rest, hashes[-1], page_size=size)
        trailing = {str(each.name): len(each.keys) for each in transfers if each.name != KV}
        return Question(request, hashes, wanted, trailing)

    def edge(self, transfers: list[Any]) -> Edge:
        (node,) = next(calls_with("node_id"))
        hashes, own = self._path(node), hashes_of(transfers)
        slots = slots_of(transfers) | {KV: self.cache.path_device_indices(node)}
        if hashes[-1] != own[-1] or len(slots[KV]) != len(hashes) * self.page_tokens:
            raise ValueError(f"SGLang's tree has {len(slots[KV])} tokens for {len(hashes)} pages")
        return Edge(find_in_callers("req", "rid"), hashes, len(hashes) - len(own), slots)

    def publish_offered_edge(self) -> None:
        """Call it while SGLang offers an edge for an offload. SGLang then locks the edge, passes it
        to the linker's publish_inserted_kv(), and does not offer it again."""
        (node,) = next(calls_with("node_id"))
        self.cache.linker.publish_inserted_kv(node)
        core = self.cache.tree_core
        (path,) = core.collect_path_info([node])
        core.mark_external_cache_stored_path(node, path[-1].parent_id)

    def greatest(self, number: int) -> int:
        """Of all ranks. A collective."""
        numbers = torch.tensor([number], dtype=torch.int64, device="cpu")
        self.cache._all_reduce_attn_groups(numbers, torch.distributed.ReduceOp.MAX)
        return int(numbers.item())

    def on_all_ranks(self, holds: bool) -> bool:
        """A collective."""
        return not self.greatest(not holds)

    def _path(self, node: Any) -> list[str]:
        core = self.cache.tree_core
        return [*core.get_prefix_hash_values(node), *core.get_hash_values(node)]
