"""Plans the saves of the requests that vLLM runs. A step looks only at those that are due.

All methods run on the scheduler's thread.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence

from terrace.engines.core.search.rules import ResumeRule
from terrace.engines.vllm.connector.metadata import KeySalt
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.acceptance import Acceptance, AwaitedStep
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.save_queue import SaveQueue
from terrace.engines.vllm.connector.scheduler.save_rules import NewSave, SaveRules
from terrace.engines.vllm.internals import scheduler as vllm
from terrace.engines.vllm.internals.blocks import Block


class SavePlanner:
    def __init__(
        self,
        engine: vllm.Scheduler,
        resume: ResumeRule,
        lookups: RequestLookups,
        statistics: Statistics,
    ) -> None:
        self._engine, self._pool, self._lookups = engine, engine.blocks, lookups
        self.rules = SaveRules(engine.rules, resume, engine.blocks)
        self.queue = SaveQueue(
            engine.blocks, lookups.answer_for_saves, statistics, holds=engine.wraps_resets
        )
        self._with_edges: set[RequestState] = set()
        self.step = 1  # that is being planned
        self._acceptance = Acceptance(statistics, engine.steps_in_flight)

    def plan(
        self,
        state: RequestState,
        salt: KeySalt,
        scheduled: range,
        states: Sequence[tuple[int, int, int]],
    ) -> bool:
        """`scheduled`: the positions of the request's tokens in this step. They may include
        speculated ones, but those have no hash before vLLM has accepted them. `states`: as in
        Step.states. Returns whether some new save is due as soon as vLLM accepts the step."""
        computed = scheduled.stop
        own, prompt = state.saves, state.request.num_prompt_tokens
        end, tables = self._end_of(state, computed), self._pool.tables(state.request.request_id)
        # With drafts, a step computes beyond the accepted tokens.
        last_state = min(end, prompt) if self._engine.draft_tokens else end
        saves = self._new_saves(state, computed, end, self.rules.end_of_runs(state, end))
        saves += self.rules.of_states(state, tables, [s for s in states if s[2] <= last_state])
        is_answer = end > prompt and self.rules.waits_for_runs
        due_step = self.queue.lazy_step(self.step) if is_answer else self.step
        self._add(saves, state, salt, scheduled, due_step)
        if self._engine.adds_checkpoints:
            self._hold_edge(state, self.rules.window_edge(state, tables, end))
        limit = state.options.max_offload_tokens
        if limit is not None and end + state.hashes.unit > limit:
            own.due = sys.maxsize
        else:  # the last hashes of a prompt may come with its first tokens
            is_settled = computed > prompt and end + state.hashes.unit > prompt
            own.due = self.rules.next_due(state, end) if is_settled else 0
        return bool(saves) and not is_answer

    def plan_end(self, state: RequestState, salt: KeySalt) -> None:
        """The hashes of the last step were not known when vLLM planned it."""
        accepted = range(state.saves.start or 0, state.request.num_accepted_tokens)
        self._reject_beyond(state, accepted.stop)
        if not accepted:
            return
        ending = vllm.Ending(state.request, self._engine)
        end = self._end_of(state, ending.computed)
        tables = self._pool.tables(state.request.request_id)
        saves = self._new_saves(state, ending.computed, end, end)
        saves += self.rules.of_answer_windows(state, tables, end)
        saves += self.rules.of_states(state, tables, [s for s in ending.states if s[2] <= end])
        self._add(saves, state, salt, accepted, self.step)

    def _end_of(self, state: RequestState, computed: int) -> int:
        limit = state.options.max_offload_tokens
        end = min(computed, state.hashes.tokens(), sys.maxsize if limit is None else limit)
        return end - end % state.hashes.unit

    def _new_saves(
        self, state: RequestState, computed: int, end: int, end_of_runs: int
    ) -> list[NewSave]:
        own, tables = state.saves, self._pool.tables(state.request.request_id)
        saves = []
        if end > own.planned or end_of_runs > own.planned_runs:
            saves = self.rules.of_attention(state, tables, end, end_of_runs)
            own.planned, own.planned_runs = (
                max(own.planned, end),
                max(own.planned_runs, end_of_runs),
            )
        if own.partial is not None and not own.partial_end and computed >= own.partial.end:
            saves.append(self.rules.of_partial_block(state, tables))
            own.partial_end = own.partial.end
        return saves

    def _add(
        self, saves: list[NewSave], state: RequestState, salt: KeySalt, tokens: range, due_step: int
    ) -> None:
        """The saves wait until vLLM has accepted the step with these tokens."""
        if saves:
            state.saves.has_saves = True
            self._lookups.ask_for_saves(state)
            self.queue.add(saves, state, salt, self.await_step(state, tokens), due_step)

    def await_step(self, state: RequestState, tokens: range) -> AwaitedStep:
        """The step that is being planned, with these tokens of the request."""
        return self._acceptance.await_step(state, self.step, tokens)

    def take_verdicts(self) -> None:
        """After vLLM has taken an output, and before plan() for the next step."""
        if self._acceptance.update(self.step):
            self.queue.drop_rejected()

    def _reject_beyond(self, state: RequestState, tokens: int) -> None:
        if self._acceptance.reject_beyond(state, tokens):
            self.queue.drop_rejected()

    def _hold_edge(self, state: RequestState, edge: dict[tuple[int, int], Block]) -> None:
        earlier, state.saves.window_edge = state.saves.window_edge, edge
        if edge:
            self._pool.hold(list(edge.values()))
            self._with_edges.add(state)
        if earlier:
            self._pool.free(list(earlier.values()))

    def stop(self, state: RequestState, *, is_preempted: bool) -> None:
        """The request has ended or is preempted, so vLLM takes its blocks."""
        # A preempted request may have resumed already, and then counts the tokens of other blocks.
        self._reject_beyond(state, 0 if is_preempted else state.request.num_accepted_tokens)
        self._hold_edge(state, {})
        self._with_edges.discard(state)
        state.saves.start, state.saves.due = None, 0
        self.queue.hurry()
        # No step may come before the next reset. But a decode engine waits for a handover.
        if not self._engine.wraps_resets and state.saves.partial is None:
            self.queue.drop_held(state)

    def load_failed(self, state: RequestState) -> None:
        """Its node may be dead, and what the lookup has found may be damaged."""
        state.saves.rewind(0)
        state.saves.trusts_lookup = False
        self._lookups.ask_for_saves(state, anew=True)

    def without_holds(self, call: Callable[[], bool]) -> bool:
        """Makes a call that needs all blocks to be free, and that writes to none."""
        for state in self._with_edges:
            self._hold_edge(state, {})
        self._with_edges.clear()
        return self.queue.without_holds(call)
