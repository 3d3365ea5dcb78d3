"""Blocks in vLLM's own cache that depend on a load by layer whose result is not known yet.

vLLM caches a request's blocks when it plans their step. It may plan further steps, and the request
may be preempted or cancelled, before the workers report the load.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field

from terrace.engines.vllm.internals.blocks import BlockPool, ids_of
from terrace.engines.vllm.internals.scheduler import Request, Step


@dataclass
class _Load:
    request: Request
    step: int
    begin: int  # the first token that it loads
    blocks: set[int] = field(default_factory=set)


class UnverifiedBlocks:
    def __init__(self, pool: BlockPool, block_tokens: int, hash_tokens: int) -> None:
        self._pool, self._block_tokens, self._hash_tokens = pool, block_tokens, hash_tokens
        self._loads: list[_Load] = []

    def __bool__(self) -> bool:
        return bool(self._loads)

    def add(self, request: Request, begin: int, step: int) -> None:
        """The request runs in `step`, and loads from token `begin` on."""
        self._loads.append(load := _Load(request, step, begin))
        self._add_blocks(load)

    def follow(self, step: Step) -> None:
        """Adds the blocks that a step computes from the loaded ones."""
        for load in self._loads:
            if load.request.request_id in step.scheduled:
                self._add_blocks(load)

    def _add_blocks(self, load: _Load) -> None:
        table = self._pool.tables(load.request.request_id)[0]
        load.blocks.update(ids_of(table[load.begin // self._block_tokens :]))

    def offered_to(self, request: Request, local_tokens: int) -> bool:
        """Whether some of them are among the request's first tokens, which vLLM's own cache has."""
        firsts = ((load, load.begin // self._hash_tokens) for load in self._loads)
        return any(
            local_tokens // self._hash_tokens > first
            and request.block_hashes[first] == load.request.block_hashes[first]
            for load, first in firsts
        )

    def settle(self, step: int, failed: Collection[str]) -> list[str]:
        """The workers have reported this step. Returns the requests whose loads it has ended."""
        ended = [load for load in self._loads if load.step <= step]
        self._loads = [load for load in self._loads if load.step > step]
        for load in ended:
            if load.request.request_id in failed:
                self._pool.evict(load.blocks)
        return [load.request.request_id for load in ended]
