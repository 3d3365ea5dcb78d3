"""SGLang's interface for external linkers, and the tree of prefixes that calls it.

SGLang names only the pages that the device lacks, or those of one edge of its tree. Runs and
placement need the whole prompt, so this module reads the rest from the callers.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from sglang.srt.mem_cache.unified_cache import unified_cache_linker

from terrace.engines.core.callers import calls_with, find_in_callers
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import needs
from terrace.engines.sglang.internals.storage import KV

Linker: Any = unified_cache_linker.UnifiedCacheLinker

_INT64_MAX = (1 << 63) - 1
_LONG_PROMPT = range(1 << 30)  # stands for the hashes of its pages


@dataclass(frozen=True)
class Question:
    """A lookup of one request."""

    request: object  # SGLang's; it stays the same for all lookups and saves
    hashes: list[str]  # of all full pages of the prompt
    wanted: range  # the pages that SGLang would load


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
        """Call it while SGLang looks a request up."""
        request, match = next(calls_with("req", "result"))
        before = self._path(match.last_device_node) if match.device_prefix_len else []
        hashes = before + hashes_of(transfers)
        return self._completed(request, hashes, range(len(before), len(hashes)))

    def question_of(self, request: Any, wanted: range) -> Question:
        """The tree has just matched the pages before `wanted`."""
        before = self._path(request.last_node) if wanted.start else []
        return self._completed(request, before, wanted)

    def _completed(self, request: Any, hashes: list[str], wanted: range) -> Question:
        """`hashes`: of the first pages. The page with the last token counts too, because it may
        name a run."""
        from sglang.srt.mem_cache.utils import get_storage_hash_str

        size = self.page_tokens
        key = self.key_of(request)
        if len(rest := key[len(hashes) * size : len(key) // size * size]):
            hashes += get_storage_hash_str(rest, hashes[-1] if hashes else None, page_size=size)
        return Question(request, hashes, wanted)

    def key_of(self, request: Any) -> Any:
        """Of its present tokens in the tree."""
        from sglang.srt.mem_cache.radix_cache import RadixKey

        tokens = request.origin_input_ids + request.output_ids
        return RadixKey.from_req(request, tokens, is_bigram=self.cache.tree_core.is_eagle)

    def trailing_pages(self, group: str) -> int:
        """The last pages of this window or state that a prefix needs."""
        from sglang.srt.mem_cache.unified_cache.components import ComponentType, LinkerTransferPhase

        transfers = (
            component.build_external_linker_transfer(LinkerTransferPhase.LOOKUP, None, _LONG_PROMPT)
            for kind, component in self.cache.components.items()
            if kind != ComponentType.FULL
        )
        return next(len(each.keys) for each in transfers if str(each.name) == group)

    def edge(self, transfers: list[Any]) -> Edge:
        (node,) = next(calls_with("node_id"))
        path = self.path_to(node)
        own = hashes_of(transfers)
        if path.hashes[-1] != own[-1]:
            raise ValueError("SGLang offers other pages than those of its tree's node")
        first = len(path.hashes) - len(own)
        slots = slots_of(transfers) | path.slots
        return Edge(find_in_callers("req", "rid"), path.hashes, first, slots)

    def path_to(self, node: Any) -> Edge:
        """All pages up to a node, in the first group."""
        hashes = self._path(node)
        slots = self.cache.path_device_indices(node)
        if len(slots) != len(hashes) * self.page_tokens:
            raise ValueError(f"SGLang's tree has {len(slots)} tokens for {len(hashes)} pages")
        return Edge(None, hashes, 0, {KV: slots})

    def longest_path(self, key: Any) -> tuple[Any, int]:
        """Of key_of() a request: the last node with some of its pages, and the number of all that
        the first group has. This is no use of them."""
        tokens, node, _ = self.cache.tree_core.match_full_device_prefix(key)
        return node, tokens // self.page_tokens

    def lock(self, node: Any) -> Callable[[], None]:
        """SGLang keeps the path to the node until the returned function is called."""
        return functools.partial(self.cache.unlock, self.cache.lock(node))

    def is_inserting_load(self) -> bool:
        """Whether SGLang is adding the pages of a load beside the batch."""
        return any(caller is self.cache.linker for caller, _ in calls_with("self", "request"))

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
        return -self.least([-number])[0]

    def least(self, numbers: list[int]) -> list[int]:
        """Of all ranks, for each of the numbers. A collective."""
        if self.ranks == 1:
            return numbers
        own = torch.tensor(numbers, dtype=torch.int64, device="cpu")
        self.cache._all_reduce_attn_groups(own, torch.distributed.ReduceOp.MIN)
        return list(own.tolist())

    def of_first_rank(self, numbers: list[int | None]) -> list[int | None]:
        """Each has 64 bits without a sign. A collective."""
        coded = [_INT64_MAX] * (2 * len(numbers))
        if self.rank == 0:
            coded[::2] = (int(each is not None) for each in numbers)
            coded[1::2] = (_INT64_MAX - (each or 0) for each in numbers)
        coded = self.least(coded)
        pairs = zip(coded[::2], coded[1::2], strict=True)
        return [_INT64_MAX - each if is_given else None for is_given, each in pairs]

    def metric_labels(self) -> dict[str, object] | None:
        """Those of SGLang's own counters of this tree. None: SGLang exports no metrics."""
        collector = getattr(self.cache, "metrics_collector", None)
        return None if collector is None else dict(getattr(collector, "labels", {}))

    def on_all_ranks(self, holds: bool) -> bool:
        """A collective."""
        return not self.greatest(not holds)

    def is_equal_on_all_ranks(self, number: int) -> bool:
        """A collective."""
        least, negated_greatest = self.least([number, -number])
        return least == -negated_greatest

    def _path(self, node: Any) -> list[str]:
        core = self.cache.tree_core
        return [*core.get_prefix_hash_values(node), *core.get_hash_values(node)]
