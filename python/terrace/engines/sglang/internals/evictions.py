"""How SGLang evicts the leaves of its tree. All ranks evict the same ones."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from terrace.engines.sglang.internals.memory import Memory, capacity_of, free_of
from terrace.engines.sglang.internals.scheduler import find_scheduler


@dataclass(frozen=True)
class Leaf:
    """Lengths are in pages, from the prompt's beginning."""

    node: Any
    first: int
    end: int
    branch: int  # no other prompt in the tree has the pages from here on


class _Reached(Exception):
    def __init__(self, leaf: Leaf) -> None:
        self.leaf = leaf


class Evictions:
    """Only for the scheduler's thread."""

    def __init__(self, cache: Any) -> None:
        """Call it while SGLang attaches the linker to `cache`, its tree. Raises Refusal."""
        self._scheduler = find_scheduler("tp_worker", "process_batch_result")
        self._cache = cache
        self._stops_at: Callable[[Leaf], bool] | None = None
        self._is_watched = False

    def watch(self, on_eviction: Callable[[Leaf], None]) -> None:
        """Replaces one method until close(). SGLang then calls on_eviction() before each eviction
        that evict() has not asked for."""
        evict_leaf = self._cache._evict_device_leaf

        def watched(node: Any, tracker: Any) -> Any:
            leaf = self._leaf(node)
            if self._stops_at is None:
                on_eviction(leaf)
            elif self._stops_at(leaf):
                raise _Reached(leaf)
            return evict_leaf(node, tracker)

        self._cache._evict_device_leaf = watched
        self._is_watched = True

    def close(self) -> None:
        if self._is_watched:
            del self._cache._evict_device_leaf
        self._is_watched = False

    def free(self) -> Memory:
        return free_of(self._pools())

    def capacity(self) -> Memory:
        return capacity_of(self._pools())

    def evict(self, amount: Memory, stops_at: Callable[[Leaf], bool]) -> Leaf | None:
        """After watch(): in SGLang's own order. Returns the leaf before which it has stopped."""
        from sglang.srt.mem_cache.base_prefix_cache import EvictParams

        windows = {each.sub_pool: math.ceil(amount.window_tokens) for each in self._pools().windows}
        wanted = EvictParams(math.ceil(amount.tokens), math.ceil(amount.states), windows)
        self._stops_at = stops_at
        try:
            self._cache.evict(wanted)
        except _Reached as reached:
            return reached.leaf
        finally:
            self._stops_at = None
        return None

    def split(self, key: Any, pages: int) -> None:
        """Ends a node of the tree after so many pages of this key. SGLang takes it as their use."""
        from sglang.srt.mem_cache.base_prefix_cache import MatchPrefixParams

        self._cache.match_prefix(MatchPrefixParams(key=key[: pages * self._cache.page_size]))

    def last_hashes(self, leaf: Leaf, first: int) -> list[str]:
        """Of the pages from `first` to the leaf's end."""
        core = self._cache.tree_core
        node = leaf.node
        hashes = list(core.get_hash_values(node))
        while len(hashes) < leaf.end - first:
            node = core.get_parent_node_id(node)
            hashes[:0] = core.get_hash_values(node)
        return hashes[len(hashes) - (leaf.end - first) :]

    def _leaf(self, node: Any) -> Leaf:
        page = self._cache.page_size
        ((*ancestors, own),) = self._cache.tree_core.collect_path_info([node])
        branch = max((each.path_end for each in ancestors if each.num_children > 1), default=0)
        return Leaf(node, own.path_start // page, own.path_end // page, branch // page)

    def _pools(self) -> Any:
        return self._scheduler.pool_stats_observer.get_pool_stats()
