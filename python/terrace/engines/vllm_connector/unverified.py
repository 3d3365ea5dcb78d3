"""Blocks in vLLM's own cache that depend on a load by layer whose result is not known yet.

vLLM caches a request's blocks when it plans their step. It may plan further steps, and the request
may be preempted or cancelled, before the workers report the load.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from terrace.engines.vllm_connector.requests import Known
from terrace.engines.vllm_internals.scheduler import Blocks, Request, Step


@dataclass
class _Load:
    known: Known
    step: int
    first_block: int  # of the request's table
    first_hash: int  # the index of the first one that it loads
    blocks: set[int]


class UnverifiedBlocks:
    def __init__(self, blocks: Blocks, block_tokens: int) -> None:
        self._blocks, self._block_tokens = blocks, block_tokens
        self._loads: list[_Load] = []

    def add(self, known: Known, step: int, table: Sequence[int]) -> None:
        """The request runs in `step`, and loads from the end of its local tokens."""
        first, hashes = (known.local_tokens // n for n in (self._block_tokens, known.hash_tokens))
        self._loads.append(_Load(known, step, first, hashes, set(table[first:])))

    def follow(self, step: Step) -> None:
        """Adds the blocks that a step computes from the loaded ones."""
        for load in self._loads:
            if (request := load.known.request.request_id) in step.scheduled:
                load.blocks.update(step.tables(request)[0][load.first_block :])

    def offered_to(self, request: Request, local_tokens: int) -> bool:
        """Whether some of them are among the request's first tokens, which vLLM's own cache has."""
        return any(
            local_tokens // load.known.hash_tokens > load.first_hash
            and request.block_hashes[load.first_hash]
            == load.known.request.block_hashes[load.first_hash]
            for load in self._loads
        )

    def settle(self, step: int, failed: Collection[str]) -> list[Known]:
        """The workers have reported this step. Returns the requests whose loads it has ended."""
        ended = [load for load in self._loads if load.step <= step]
        self._loads = [load for load in self._loads if load.step > step]
        for load in ended:
            if load.known.request.request_id in failed:
                self._blocks.evict(load.blocks)
        return [load.known for load in ended]
