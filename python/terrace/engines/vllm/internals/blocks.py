"""The blocks of vLLM's KV cache. All calls run on the scheduler's thread."""

from __future__ import annotations

import bisect
import itertools
import operator
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeAlias

from terrace.engines.core.search.rules import GroupRule

Block: TypeAlias = Any  # vLLM's KVCacheBlock
Table: TypeAlias = Sequence[Block]  # a request's blocks in one KV cache group
# Blocks that vLLM has allocated, by id. Each has the entry that vLLM's own cache had for it before.
Allocations: TypeAlias = Mapping[int, object]
NULL_BLOCK = 0  # the id of vLLM's placeholder for a block that a request does not need

_id_of = operator.attrgetter("block_id")
_hash_of = operator.attrgetter("block_hash")


def ids_of(blocks: Iterable[Block]) -> list[int]:
    return list(map(_id_of, blocks))


def first_needed(table: Table, begin: int, end: int) -> int:
    """The first place in [begin, end) without a placeholder, or `end`. Placeholders come first."""
    return bisect.bisect(table, False, begin, end, key=lambda block: block.block_id != NULL_BLOCK)


def marks_of(blocks: Iterable[Block]) -> list[object] | None:
    """The entries of vLLM's own cache for these blocks. None: it lacks one of them."""
    marks = list(map(_hash_of, blocks))
    return None if None in marks else marks


def are_unchanged(blocks: Iterable[Block], marks: Iterable[object]) -> bool:
    """Whether vLLM has evicted none of them since marks_of(). It never writes to a cached block."""
    return all(map(operator.is_, map(_hash_of, blocks), marks))


def were_unchanged(blocks: Iterable[Block], marks: Iterable[object], until: Allocations) -> bool:
    """As are_unchanged(), just before these allocations."""
    before = (until.get(block.block_id, block.block_hash) for block in blocks)
    return all(map(operator.is_, before, marks))


def _without_placeholders(tables: Iterable[Table]) -> list[Table]:
    return [[block for block in table if block.block_id != NULL_BLOCK] for table in tables]


class BlockPool:
    def __init__(self, manager: Any) -> None:
        self._manager, self._pool = manager, manager.block_pool
        self.usable: int = len(self._pool.blocks) - 1  # the first is a placeholder
        self._allocations: dict[int, object] = {}

    def try_calls(self) -> None:
        """Makes the calls that no step can do without, so that a changed one fails at the start."""
        self.hold([])
        self.free([])
        self.tables("")
        self.is_unused()
        self.has_cached_blocks()

    def is_unused(self) -> bool:
        """Whether no request, load or save has a block."""
        return self.free_count() == self.usable

    def has_cached_blocks(self) -> bool:
        return len(self._pool.cached_block_hash_to_block) > 0

    def has_cached_block(self, block_hash: bytes, group: int) -> bool:
        return self._pool.get_cached_block(block_hash, [group]) is not None

    def tables(self, request_id: str) -> Sequence[Table]:
        """Of each group. They are vLLM's own lists, so reading a slice costs only that slice."""
        tables: Sequence[Table] = self._manager.get_blocks(request_id).blocks
        return tables

    def block(self, block_id: int) -> Block:
        return self._pool.blocks[block_id]

    def hold(self, blocks: Sequence[Block]) -> None:
        """vLLM gives them to no other request until free()."""
        self._pool.touch(blocks)

    def free(self, blocks: Sequence[Block]) -> None:
        """`blocks`: first to last. vLLM reuses the end of a prefix first."""
        self._pool.free_blocks(blocks[::-1])

    def watch_allocations(self) -> None:
        """For take_allocations(). Call it once. vLLM has no hook for this."""
        allocate = self._pool.get_new_blocks

        def get_new_blocks(num_blocks: int) -> list[Block]:
            free = self._pool.free_block_queue.iter_blocks_after(None)
            for block in itertools.islice(free, num_blocks):
                self._allocations.setdefault(block.block_id, block.block_hash)
            blocks: list[Block] = allocate(num_blocks)
            return blocks

        self._pool.get_new_blocks = get_new_blocks

    def take_allocations(self) -> Allocations:
        """Those since the last call."""
        allocations = self._allocations
        self._allocations = {}
        return allocations

    def hold_tables(self, tables: Iterable[Table]) -> list[Table]:
        """Returns the arguments for free()."""
        held = _without_placeholders(tables)
        for blocks in held:
            self.hold(blocks)
        return held

    def free_count(self) -> int:
        return int(self._pool.get_num_free_blocks())

    def borrow(self, count: int) -> list[Block]:
        """Free blocks, until free(). The steps in flight may still use them."""
        return list(self._pool.get_new_blocks(count))

    def register(self, vllm_request: Any, rule: GroupRule, table: Table, first: int) -> None:
        """vLLM's own cache gets these blocks of a request, from the place `first` on."""
        self._pool.cache_full_blocks(
            vllm_request, table, first, len(table), rule.block_tokens, rule.group, materialized=True
        )

    def while_free(self, tables: Iterable[Table], call: Callable[[], bool]) -> bool:
        """Frees held blocks only during the call, which must write to none."""
        held = _without_placeholders(tables)
        for blocks in held:
            self.free(blocks)
        try:
            return call()
        finally:
            for blocks in held:
                self.hold(blocks)

    @staticmethod
    def is_free(block: Block) -> bool:
        return bool(block.ref_cnt == 0)

    @staticmethod
    def has_one_user(block: Block) -> bool:
        return bool(block.ref_cnt == 1)

    @staticmethod
    def tokens_before(block: Block) -> int | None:
        """The length of the prefix under whose hash vLLM's own cache has the block."""
        tokens: int | None = block.block_hash_num_tokens
        return tokens

    def evict(self, ids: set[int]) -> None:
        """vLLM's own cache forgets them."""
        self._manager.evict_blocks(ids)

    def around_reset(self, around: Callable[[Callable[[], bool]], bool]) -> None:
        """Each reset of vLLM's own cache calls around(reset). vLLM has no hook for this."""
        reset = self._manager.reset_prefix_cache
        self._manager.reset_prefix_cache = lambda *more, **named: around(
            lambda: bool(reset(*more, **named))
        )
