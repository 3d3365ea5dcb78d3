"""Claims prompts if their node asks for it, and saves them again before vLLM evicts them.

A full node then spends its DRAM on prompts that the GPU lacks. docs/design/claims.md has the
reasons. All methods run on the scheduler's thread.
"""

from __future__ import annotations

import itertools
import logging
import math
import sys
import time
from collections.abc import Mapping

from terrace.engines.vllm_connector.metadata import KeySalt
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.scheduler.acceptance import Verdict
from terrace.engines.vllm_connector.scheduler.claim_table import Claim, ClaimTable
from terrace.engines.vllm_connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm_connector.scheduler.request_state import (
    LookupState,
    RequestState,
    SaveState,
)
from terrace.engines.vllm_connector.scheduler.save_planner import SavePlanner
from terrace.engines.vllm_internals import scheduler as vllm
from terrace.engines.vllm_internals.blocks import ids_of, marks_of

log = logging.getLogger(f"vllm.{__name__}")

_STOP_SECONDS = 20.0  # for the second saves of an engine that stops
_WAIT_SECONDS = 5.0  # of a request, for the second save of its prefix
# After a wait for blocks has reached its deadline, no request waits for so long. Otherwise the
# waits for a frozen node would add up along the queue.
_NO_WAITS_SECONDS = 60.0
_WAITING_REQUESTS = 8  # whose blocks vLLM may allocate next
# A load takes the blocks of a whole prompt in one step. So a second save begins while vLLM can
# still allocate so many of the longest prompts before it evicts the claimed one.
_PROMPTS_AHEAD = 2
_PROMPTS_AHEAD_WITH_WAITS = 1  # a late save then costs a short wait, and no loss
_SEARCHES_PER_MARGIN = 8
_NO_TIME_TO_STOP = (
    "Terrace: a full node now evicts the prompts that vLLM's cache holds, and this engine has no "
    "time to save them again when it stops. Give vllm serve --shutdown-timeout 30, or set the "
    "option claims to false"
)


class ClaimPlanner:
    def __init__(
        self,
        engine: vllm.Scheduler,
        table: ClaimTable,
        lookups: RequestLookups,
        saves: SavePlanner,
        statistics: Statistics,
        *,
        block_wait_seconds: float,
    ) -> None:
        """`block_wait_seconds`: the option second_save_wait."""
        self._engine = engine
        self._pool = engine.blocks
        self._table = table
        self._lookups = lookups
        self._saves = saves
        self._statistics = statistics
        self._block_wait_seconds = block_wait_seconds
        self._waits_resume = -math.inf
        self._blocks_per_token = sum(1 / rule.block_tokens for rule in engine.rules if rule.full)
        self._step_blocks = self._blocks_of(engine.step_tokens * engine.steps_in_flight)
        self._planned: list[Claim] = []  # they wait for their first saves
        # Each has a state of its own, because its request may still run.
        self._second_saves: dict[Claim, RequestState] = {}
        self._stop_deadline = math.inf
        self._has_claimed = False
        self._longest_blocks = 0  # of a claimed prompt
        self._safe_blocks = 0  # vLLM can allocate so many before it evicts a claim that is unsaved

    def open(self) -> None:
        """After the save rules have got the workers' runs."""
        self._table.run_tokens = self._saves.rules.common_run_tokens()

    @property
    def is_busy(self) -> bool:
        """Whether the next steps have work for it."""
        return bool(self._planned or self._second_saves)

    def needs_steps(self) -> bool:
        """The save queue asks for those of the saves."""
        if self._planned and not (
            self._saves.queue.has_saves_in_flight or self._engine.is_paused()
        ):
            return True
        return len(self._table) > len(self._second_saves) and self._engine.is_stopping()

    def _blocks_of(self, tokens: int) -> int:
        return math.ceil(tokens * self._blocks_per_token)

    # A request waits, and then runs.

    def take_local_hit(self, state: RequestState, local: int, *, may_load: bool) -> bool:
        """vLLM's own hit is `local` tokens. It is shorter than the claimed prefix if vLLM has
        evicted the windows, or the first blocks after their second save. Returns whether the
        request must wait for that save. Otherwise its lookups rely only on the hit."""
        own = state.load
        is_worth_it = may_load and self._is_worth_waiting(state, local)
        if is_worth_it and own.second_save_deadline == math.inf:
            own.second_save_deadline = time.monotonic() + _WAIT_SECONDS
            self._statistics.add("second_save_waits")
        own.waits_for_second_save = is_worth_it and time.monotonic() < own.second_save_deadline
        if own.waits_for_second_save:
            self._end_claims(self._table.of_request(state))
        else:
            state.lookups.claimed_max = local
        return own.waits_for_second_save

    def _is_worth_waiting(self, state: RequestState, local: int) -> bool:
        end = self._table.tokens_of(state)
        if (lookup := state.lookups.current) is not None and lookup.answer is not None:
            end = min(end, lookup.answer.hit_tokens)
        return end - local >= max(local, self._engine.step_tokens)

    def waits_for_blocks(self, state: RequestState, local: int) -> bool:
        """Whether the request must wait, because it would take blocks whose second save has not
        ended. vLLM's own hit is `local` tokens."""
        own = state.load
        if own.had_turn or not self._may_wait():
            return False
        victims = self._victims_of(state, local)
        if not victims:
            own.blocks_deadline = math.inf
            return False
        self._end_claims(victims, are_next_victims=True)
        if own.blocks_deadline == math.inf:
            own.blocks_deadline = time.monotonic() + self._block_wait_seconds
            self._statistics.add("second_save_block_waits")
        if time.monotonic() < own.blocks_deadline:
            return True
        own.blocks_deadline = math.inf
        self._waits_resume = time.monotonic() + _NO_WAITS_SECONDS
        return False

    def _may_wait(self) -> bool:
        return self._block_wait_seconds > 0 and time.monotonic() >= self._waits_resume

    def _victims_of(self, state: RequestState, local: int) -> list[Claim]:
        """The other claims that vLLM would evict for the request. A short request has none,
        because second saves leave the blocks of the next steps alone."""
        blocks = self._blocks_of(state.request.num_tokens - local)
        if not (self._table and self._step_blocks < blocks <= self._pool.free_count()):
            return []
        own = self._table.of_request(state)
        claims = self._table.of_blocks(self._pool.next_victims(blocks))
        return [claim for claim in claims if claim not in own]

    def note_allocation(self, state: RequestState) -> None:
        """vLLM has given the request its first blocks."""
        self._safe_blocks -= self._blocks_of(state.request.num_tokens)
        state.load.blocks_deadline = math.inf

    def note_end(self) -> None:
        """vLLM is about to put the blocks of a request behind the free ones."""
        self._safe_blocks = min(self._safe_blocks, self._pool.free_count())

    def plan(self, state: RequestState, salt: KeySalt, scheduled: range) -> None:
        """For the step that completes the request's prompt, after SavePlanner.plan()."""
        lookup = state.lookups.first
        is_refused = lookup is None or (lookup.answer is not None and _stamp_of(state) is None)
        if is_refused and not self._table.tokens_of(state):
            return
        size = self._table.run_tokens
        end = min(state.request.num_prompt_tokens, state.saves.planned) // size * size
        if not end:
            return
        saves = self._saves.rules.of_runs(state, self._pool.tables(state.request.request_id), end)
        marked = [(save, marks) for save in saves if (marks := marks_of(save.blocks)) is not None]
        if len(marked) < len(saves):
            return
        run_blocks = size // saves[0].rule.block_tokens
        last_blocks = ids_of(saves[0].blocks[run_blocks - 1 :: run_blocks])
        awaited = self._saves.await_step(state, scheduled)
        hashes = state.hashes.between(0, end, size)
        self._planned.append(Claim(state, salt, awaited, hashes, last_blocks, marked))

    # Each step.

    def end_step(self, step: vllm.Step, states: Mapping[str, RequestState]) -> None:
        """Before SaveQueue.send()."""
        if not (self._table or self.is_busy):
            return
        free = self._pool.free_count()
        waiting = self._waiting_requests(states)
        next_wanted, lacks_blocks = 0, False
        if not self._may_wait():
            next_wanted = self._blocks_of(waiting[0].num_tokens) if waiting else 0
            # vLLM then takes the blocks of the next request that ends, before any save could run.
            lacks_blocks = next_wanted + self._step_blocks > free
        if is_stopping := self._engine.is_stopping():
            self._stop_deadline = min(self._stop_deadline, time.monotonic() + _STOP_SECONDS)
        may_claim = not (lacks_blocks or is_stopping)
        if self.is_busy:
            saving = self._saves.queue.states()
            self._finish_second_saves(saving)
            self._begin_claims(saving, may_claim=may_claim)
        self._safe_blocks -= self._blocks_of(sum(step.scheduled.values()))
        if step.preempted:
            self._safe_blocks = 0
        self._save_next_victims(sum(self._new_blocks_of(each, states) for each in waiting))
        if not may_claim:
            self._end_claims(list(self._table))
        needed = self._step_blocks if waiting or self._engine.queue.running() else 0
        needed += 0 if lacks_blocks else next_wanted
        self._saves.queue.spare_blocks = max(0, free - needed)

    def _waiting_requests(self, states: Mapping[str, RequestState]) -> list[vllm.Request]:
        """Those that need blocks next."""

        def needs_blocks(request: vllm.Request) -> bool:
            state = states.get(request.request_id)
            waits_for_save = state is not None and state.load.waits_for_second_save
            return not (request.num_computed_tokens or waits_for_save)

        waiting = map(vllm.Request, itertools.chain(*self._engine.queue.queues()))
        return list(itertools.islice(filter(needs_blocks, waiting), _WAITING_REQUESTS))

    def _new_blocks_of(self, request: vllm.Request, states: Mapping[str, RequestState]) -> int:
        """vLLM evicts nothing for a claimed prefix."""
        state = states.get(request.request_id)
        lookup = state and state.lookups.current
        claimed = lookup.question.claimed_tokens if lookup else 0
        return self._blocks_of(request.num_tokens - claimed)

    def _begin_claims(self, saving: set[RequestState], *, may_claim: bool) -> None:
        planned = self._planned
        self._planned = []
        for claim in planned:
            lookup = claim.state.lookups.first
            is_asking = lookup is not None and lookup.answer is None
            if claim.awaited.verdict is Verdict.REJECTED:
                continue
            if claim.awaited.verdict is Verdict.PENDING or is_asking or claim.state in saving:
                self._planned.append(claim)
                continue
            claim.stamp = _stamp_of(claim.state)
            if may_claim and claim.stamp is not None:
                self._begin(claim)
            elif self._table.tokens_of(claim.state):
                # Its first save has left that prefix out. The prefix gets this request's retention.
                self._table.add(claim)
                self._save_again(claim, is_next_victim=False)

    def _begin(self, claim: Claim) -> None:
        # The lookup of a second save may have found runs that this claim would expose.
        if any(each in self._second_saves for each in self._table.of_request(claim.state)):
            return
        self._table.add(claim)
        size = self._table.run_tokens
        self._lookups.service.claim(claim.state.hashes, len(claim.hashes) * size, claim.salt)
        self._statistics.add("prompts_claimed")
        if not (self._has_claimed or self._engine.has_time_to_stop()):
            log.warning(_NO_TIME_TO_STOP)
        self._has_claimed = True
        longest = max(len(each.hashes) for each in self._table) * size
        self._longest_blocks = self._blocks_of(longest)
        if len(self._table) == 1 or not claim.state.request.is_running:
            self._safe_blocks = 0

    def _save_next_victims(self, wanted_blocks: int) -> None:
        """A search takes time for each block, so most steps leave it out."""
        prompts = _PROMPTS_AHEAD_WITH_WAITS if self._may_wait() else _PROMPTS_AHEAD
        margin = prompts * self._longest_blocks + self._step_blocks
        depth = max(margin, wanted_blocks + self._step_blocks)
        has_claims = len(self._table) > len(self._second_saves)
        if self._safe_blocks >= depth - margin // _SEARCHES_PER_MARGIN or not has_claims:
            return
        self._safe_blocks = depth
        claims = [claim for claim in self._table if claim.is_evicted]
        claims += self._table.of_blocks(self._pool.next_victims(depth))
        self._end_claims(claims, are_next_victims=True)

    def _end_claims(self, claims: list[Claim], *, are_next_victims: bool = False) -> None:
        for claim in claims:
            if claim not in self._second_saves:
                self._save_again(claim, is_next_victim=are_next_victims)

    def _save_again(self, claim: Claim, *, is_next_victim: bool) -> None:
        first = claim.state
        state = RequestState(
            first.request, first.hashes, first.options, first.adapter,
            lookups=LookupState(first=first.lookups.first, claimed_max=0),
            saves=SaveState(claim_stamp=claim.stamp, is_next_victim=is_next_victim),
        )  # fmt: skip
        size = self._table.run_tokens
        tokens = range(claim.first * size, len(claim.hashes) * size)
        checkpoint = self._engine.resume.aligned(first.request.num_prompt_tokens)
        self._lookups.service.end_claim(first.hashes, tokens, checkpoint, claim.salt)
        self._lookups.ask_for_saves(state)
        for save, marks in claim.saves:
            skipped = tokens.start // save.rule.block_tokens
            rest = save.part(skipped // save.run_blocks, sys.maxsize)
            self._saves.queue.add_cached(rest, marks[skipped:], state, claim.salt, claim.awaited)
        self._second_saves[claim] = state

    def _finish_second_saves(self, saving: set[RequestState]) -> None:
        for claim, state in list(self._second_saves.items()):
            if state not in saving:
                self._table.remove(claim)
                del self._second_saves[claim]
            elif time.monotonic() >= self._stop_deadline:
                self._saves.queue.drop_backlog(state)

    def clear(self) -> int:
        """The weights may have changed, or no step follows. Returns the tokens whose second save
        has not begun, and counts them as lost."""
        unsaved = (each for each in self._table if each not in self._second_saves)
        tokens = sum(len(each.hashes) - each.first for each in unsaved) * self._table.run_tokens
        self._statistics.add("blocks_second_save_late", self._blocks_of(tokens))
        for claim in self._table:
            self._table.remove(claim)
        self._planned.clear()
        self._second_saves.clear()
        return tokens


def _stamp_of(state: RequestState) -> int | None:
    """None: the request's prompt is not claimed. A second save would renew a time to live, and
    another engine is about to load a handover."""
    retention = state.options.retention
    has_promise = retention is not None and bool(retention.pin or retention.ttl)
    if has_promise or state.request.may_grow or state.saves.is_handed_over:
        return None
    answer = state.lookups.first and state.lookups.first.answer
    return answer.claim_stamp if answer else None
