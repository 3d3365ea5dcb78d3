"""Claims prompts if their node asks for it, and decides when their claims end.

A full node then spends its DRAM on prompts that the GPU lacks. docs/design/claims.md has the
reasons. All methods run on the scheduler's thread.
"""

from __future__ import annotations

import itertools
import logging
import math
import time
from collections.abc import Mapping, Sequence

from terrace.engines.vllm.connector.metadata import KeySalt, Load
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.acceptance import Verdict
from terrace.engines.vllm.connector.scheduler.claimed_blocks import BlockClaim, ClaimedBlocks
from terrace.engines.vllm.connector.scheduler.planner import Wait
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.save_planner import SavePlanner
from terrace.engines.vllm.connector.scheduler.second_saves import SecondSaves
from terrace.engines.vllm.internals import scheduler as vllm
from terrace.engines.vllm.internals.blocks import Allocations, ids_of, marks_of

log = logging.getLogger(f"vllm.{__name__}")

_STOP_SECONDS = 20.0  # for the second saves of an engine that stops, after its last request
_WAIT_SECONDS = 5.0  # of a request, for the second save of its prefix
# It keeps its turn for so long, and for the steps that a save needs. A slow node must not stop the
# queue any longer.
_IN_LINE_SECONDS = 0.2
_STEP_SHARE_WORTH_WAITING = 1 / 4  # of a step's tokens, in a model without windows and states
_NO_TIME_TO_STOP = (
    "Terrace: a full node now evicts the prompts that vLLM's cache holds, and this engine has no "
    "time to save them again when it stops. Give vllm serve a --shutdown-timeout of 20 s more "
    "than its longest request takes, or set the option claims to false"
)


class ClaimPlanner:
    def __init__(
        self,
        engine: vllm.Scheduler,
        table: ClaimedBlocks,
        lookups: RequestLookups,
        saves: SavePlanner,
        statistics: Statistics,
    ) -> None:
        self._engine = engine
        self._pool = engine.blocks
        self._table = table
        self._lookups = lookups
        self._saves = saves
        self._statistics = statistics
        self._second_saves = SecondSaves(engine, table, lookups, saves.queue, statistics)
        self._blocks_per_token = sum(1 / rule.block_tokens for rule in engine.rules if rule.full)
        self._step_blocks = self._blocks_of(engine.step_tokens * engine.steps_in_flight)
        self._has_checkpoints = any(rule.trailing for rule in engine.rules)
        self._planned: list[BlockClaim] = []  # they wait for their first saves
        self._stop_deadline = math.inf
        self.has_claimed = False  # from then on, the block pool has the allocations

    def open(self) -> None:
        """After the save rules have got the workers' runs."""
        self._table.run_tokens = self._saves.rules.common_run_tokens()

    @property
    def is_busy(self) -> bool:
        """Whether the next steps have work for it."""
        return bool(self._planned or self._second_saves)

    @property
    def has_claims(self) -> bool:
        """Also planned ones, and those that end."""
        return bool(self._table) or self.is_busy

    def needs_steps(self, *, knows_weights: bool) -> bool:
        """The save queue asks for those of the saves."""
        can_begin = knows_weights and not self._saves.queue.has_saves_in_flight
        if self._planned and can_begin and not self._engine.is_paused():
            return True
        return len(self._table) > len(self._second_saves.ending) and self._engine.is_stopping()

    def _blocks_of(self, tokens: int) -> int:
        return math.ceil(tokens * self._blocks_per_token)

    # A request waits, and then runs.

    def take_local_hit(self, state: RequestState, local: int, *, may_load: bool) -> Wait | None:
        """vLLM's own hit is `local` tokens. It is shorter than the claimed prefix if vLLM has just
        evicted the last runs, or the windows. The request may then wait for their second save.
        None: it does not, and its lookups rely only on the hit."""
        own = state.load
        is_worth_it = may_load and self._is_worth_waiting(state, local)
        if not is_worth_it:
            own.second_save_since = None
        elif own.second_save_since is None:
            own.second_save_since = time.monotonic(), self._saves.step
            self._statistics.add("second_save_waits")
        began, first_step = own.second_save_since or (-math.inf, 0)
        seconds = time.monotonic() - began
        own.waits_for_second_save = seconds < _WAIT_SECONDS
        if not own.waits_for_second_save:
            state.lookups.claimed_max = local
            return None
        steps = self._saves.step - first_step
        is_early = seconds < _IN_LINE_SECONDS or steps <= self._engine.steps_in_flight
        if is_early and not self._has_checkpoints:  # later requests would evict more of its prefix
            return Wait.IN_LINE
        for claim, runs in self._table.of_request(state).items():
            if claim not in self._second_saves.ending:  # its other runs stay claimed
                self._second_saves.end(self._table.split(claim, runs))
        return Wait.ASIDE

    def _is_worth_waiting(self, state: RequestState, local: int) -> bool:
        """A hit ends at the first run that the nodes lack, so the stored runs behind it count."""
        claimed = self._table.tokens_of(state)
        answer = state.lookups.current and state.lookups.current.answer
        hit = answer.hit_tokens if answer else state.request.num_tokens
        if min(claimed, hit) <= local:
            return False
        if self._has_checkpoints:  # it loads all its blocks then
            return hit - local >= max(local, self._engine.step_tokens)
        return hit - local >= _STEP_SHARE_WORTH_WAITING * self._engine.step_tokens

    def plan(self, state: RequestState, salt: KeySalt, scheduled: range) -> bool:
        """For the step that completes the request's prompt, after SavePlanner.plan(). Returns
        whether it has planned a claim."""
        lookup = state.lookups.first
        is_refused = lookup is None or (lookup.answer is not None and _stamp_of(state) is None)
        if is_refused and not self._table.tokens_of(state):
            return False
        size = self._table.run_tokens
        end = min(state.request.num_prompt_tokens, state.saves.planned) // size * size
        if not end:
            return False
        saves = self._saves.rules.of_runs(state, self._pool.tables(state.request.request_id), end)
        marked = [(save, marks) for save in saves if (marks := marks_of(save.blocks)) is not None]
        if len(marked) < len(saves):
            return False
        ends = [(save, size // save.rule.block_tokens) for save in saves]
        last_blocks = list(zip(*(ids_of(save.blocks[n - 1 :: n]) for save, n in ends), strict=True))
        awaited = self._saves.await_step(state, scheduled)
        hashes = state.hashes.between(0, end, size)
        claim = BlockClaim(
            state, salt, awaited, last_blocks, marked, hashes=hashes, unsent=len(hashes)
        )
        self._planned.append(claim)
        return True

    # Each step.

    def save_evicted(
        self, step: vllm.Step, allocations: Allocations, loads: Sequence[Load]
    ) -> None:
        """Before end_step(). `allocations` and `loads` are those of this step. A claim has the salt
        of the weights that computed it, so this needs no answer on the present ones."""
        if self._table:
            self._second_saves.save_evicted(allocations, step, loads)

    def end_step(self, states: Mapping[str, RequestState]) -> None:
        """Before SaveQueue.send(), and only while the weights are known."""
        if not self.has_claims:
            return
        if is_stopping := self._engine.is_stopping():
            self._set_stop_deadline()
        if self.is_busy:
            saving = self._saves.queue.states()
            self._second_saves.finish(saving)
            self._begin_claims(saving, may_claim=not is_stopping)
        for claim in self._table if is_stopping else ():
            self._second_saves.end(claim)
        if time.monotonic() >= self._stop_deadline:
            self._second_saves.drop_backlog()
        if self._second_saves.ending:
            self._saves.queue.spare_blocks = self._spare_blocks(states)

    def _set_stop_deadline(self) -> None:
        """While requests run, the second saves delay no stop, and long steps make them slow."""
        if self._engine.queue.running() and not self._engine.is_frozen():
            self._stop_deadline = math.inf
        else:
            self._stop_deadline = min(self._stop_deadline, time.monotonic() + _STOP_SECONDS)

    def _spare_blocks(self, states: Mapping[str, RequestState]) -> int:
        """The free blocks that neither the next steps nor the next waiting request need."""

        def needs_blocks(request: vllm.Request) -> bool:
            state = states.get(request.request_id)
            waits_for_save = state is not None and state.load.waits_for_second_save
            return not (request.num_computed_tokens or waits_for_save)

        if self._engine.is_stopping() and self._computes_no_more():
            return self._pool.free_count()
        waiting = map(vllm.Request, itertools.chain(*self._engine.queue.queues()))
        next_request = next(filter(needs_blocks, waiting), None)
        spare = self._pool.free_count()
        if next_request is not None or self._engine.queue.running():
            spare -= self._step_blocks
        wanted = 0 if next_request is None else self._blocks_of(next_request.num_tokens)
        # A request that lacks blocks anyway cannot take them.
        return max(0, spare - wanted if wanted <= spare else spare)

    def _computes_no_more(self) -> bool:
        engine = self._engine
        return engine.is_frozen() or (engine.is_paused() and not engine.queue.running())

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
                self._second_saves.end(claim)

    def _begin(self, claim: BlockClaim) -> None:
        # The lookup of a second save may have found runs that this claim would expose.
        earlier = self._table.of_request(claim.state)
        if any(each in self._second_saves.ending for each in earlier) or not claim.is_cached:
            return
        if not self.has_claimed:
            self.has_claimed = True
            self._pool.watch_allocations()
            if not self._engine.has_time_to_stop():
                log.warning(_NO_TIME_TO_STOP)
        self._table.add(claim)
        self._lookups.service.claim(list(claim.hashes), claim.salt)
        self._statistics.add("prompts_claimed")

    def clear(self) -> int:
        """vLLM's cache is empty, the weights have changed, or no step follows. Returns the tokens
        whose second save has not begun, and counts them as lost."""
        unsaved = (each for each in self._table if each not in self._second_saves.ending)
        runs = sum(len(range(each.first, each.unsent)) for each in unsaved)
        tokens = runs * self._table.run_tokens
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
