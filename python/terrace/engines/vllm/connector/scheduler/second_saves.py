"""Saves claimed runs again: those that vLLM has just evicted, and those of claims that end.

A run stays in the claim table until its save has ended, so that a request can wait for it. All
methods run on the scheduler's thread.
"""

from __future__ import annotations

import itertools
from collections.abc import Container, Iterator, Sequence

from terrace.engines.vllm.connector.metadata import Load, SaveOrder
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.claimed_blocks import BlockClaim, ClaimedBlocks
from terrace.engines.vllm.connector.scheduler.lookup import Answer
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_state import (
    LookupState,
    RequestState,
    SaveState,
)
from terrace.engines.vllm.connector.scheduler.save_queue import SaveQueue
from terrace.engines.vllm.connector.scheduler.save_rules import NewSave
from terrace.engines.vllm.internals import scheduler as vllm
from terrace.engines.vllm.internals.blocks import Allocations, ids_of, were_unchanged

# An eviction saves at least this share of a step's tokens. Answers evict a few blocks in nearly
# every step, and a request cannot load a prompt while the save of its next runs is under way.
_STEP_SHARE_MIN = 1 / 4


class SecondSaves:
    def __init__(
        self,
        engine: vllm.Scheduler,
        table: ClaimedBlocks,
        lookups: RequestLookups,
        queue: SaveQueue,
        statistics: Statistics,
    ) -> None:
        self._engine = engine
        self._table = table
        self._lookups = lookups
        self._queue = queue
        self._statistics = statistics
        # Each save has a state of its own, because the claim's request may still run.
        self.ending: dict[BlockClaim, RequestState] = {}
        self._evicted: dict[RequestState, tuple[BlockClaim, int]] = {}  # with the end of its runs

    def __bool__(self) -> bool:
        """Whether some save is under way."""
        return bool(self.ending or self._evicted)

    def end(self, claim: BlockClaim) -> None:
        """Passes the runs that the nodes lack to the backlog. Does nothing the second time."""
        if claim in self.ending:
            return
        state = self.ending[claim] = _state_for(claim)
        if not (runs := range(claim.first, claim.unsent)):
            return
        self._tell_nodes(claim, runs)
        self._lookups.ask_for_saves(state)
        for save, marks in claim.parts(runs):
            self._queue.add_cached(save, marks, state, claim.salt, claim.awaited)

    def save_evicted(
        self, allocations: Allocations, step: vllm.Step, loads: Sequence[Load]
    ) -> None:
        """The arguments are those of the step that vLLM has just planned. Call it before that
        step's SaveQueue.send(), and never for an earlier step, which has overwritten its blocks."""
        if not (first_runs := self._table.first_runs_with(allocations)):
            return
        waiting_loads = (load for load in loads if load.can_wait)
        loaded = {each for load in waiting_loads for blocks in load.blocks for each in blocks.ids}
        loaded -= step.prepared_blocks()
        runs_min = int(_STEP_SHARE_MIN * self._engine.step_tokens) // self._table.run_tokens
        for claim, first_evicted in first_runs.items():
            first = max(claim.first, min(first_evicted, claim.unsent - runs_min))
            self._save_last_runs(claim, range(first, claim.unsent), allocations, loaded)

    def _save_last_runs(
        self, claim: BlockClaim, runs: range, allocations: Allocations, loaded: Container[int]
    ) -> None:
        state = _state_for(claim)
        self._evicted[state] = claim, runs.stop
        claim.unsent = runs.start
        self._tell_nodes(claim, runs)
        for save, marks in claim.parts(runs):
            for order, part in _by_order(save, marks, allocations, loaded):
                if order is None:
                    self._statistics.add("blocks_second_save_late", len(part.blocks))
                else:
                    self._queue.add_evicted(part, order, state, claim.salt, claim.awaited)

    def _tell_nodes(self, claim: BlockClaim, runs: range) -> None:
        size = self._table.run_tokens
        tokens = range(runs.start * size, runs.stop * size)
        checkpoint = self._engine.resume.aligned(claim.state.request.num_prompt_tokens)
        self._lookups.service.end_claim(claim.state.hashes, tokens, checkpoint, claim.salt)

    def finish(self, saving: Container[RequestState]) -> None:
        """Takes the runs from the table whose saves have ended. `saving`: SaveQueue.states()."""
        changed = {claim for claim, _ in self._evicted.values()} | self.ending.keys()
        self._evicted = {state: its for state, its in self._evicted.items() if state in saving}
        for claim in changed:
            ends = [end for other, end in self._evicted.values() if other is claim]
            if claim not in self.ending or self.ending[claim] in saving:
                ends.append(claim.unsent)
            self._table.shorten(claim, max(ends, default=0))
            if not ends:
                del self.ending[claim]

    def drop_backlog(self) -> None:
        """The blocks of ending claims that no step has taken yet are lost."""
        for state in self.ending.values():
            self._queue.drop_backlog(state)

    def clear(self) -> None:
        self.ending.clear()
        self._evicted.clear()


def _state_for(claim: BlockClaim) -> RequestState:
    first = claim.state
    answer = (first.lookups.current and first.lookups.current.answer) or Answer()
    place = answer.place or first.lookups.place
    return RequestState(
        first.request, first.hashes, first.options, first.adapter,
        lookups=LookupState(first=first.lookups.first, place=place, claimed_max=0),
        saves=SaveState(claim_stamp=claim.stamp),
    )  # fmt: skip


def _by_order(
    save: NewSave, marks: Sequence[object], allocations: Allocations, loaded: Container[int]
) -> Iterator[tuple[SaveOrder | None, NewSave]]:
    """The consecutive objects of each order. None: their blocks may have other KV already.
    `loaded`: the ids of the blocks to which only waiting loads write."""

    def order_of(first: int) -> SaveOrder | None:
        own = slice(first, first + save.run_blocks)
        if not were_unchanged(save.blocks[own], marks[own], allocations):
            return None
        if all(map(loaded.__contains__, ids_of(save.blocks[own]))):
            return SaveOrder.BEFORE_LOADS
        return SaveOrder.BEFORE_STEP

    end = 0
    for order, objects in itertools.groupby(range(0, len(save.blocks), save.run_blocks), order_of):
        begin = end
        end += len(list(objects))
        yield order, save.part(begin, end)
