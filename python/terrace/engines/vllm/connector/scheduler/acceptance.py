"""The one rule for publishing: a save waits until vLLM has accepted the step that completed it.

vLLM can reject a step after the device has run it, for example for a lost expert-parallel peer, for
NaN, or for a failed load. It accepts a step by taking its output for the request. Steps end in
order, so that also covers loaded blocks, and blocks that another request has just computed.

All methods run on the scheduler's thread.
"""

from __future__ import annotations

import enum
import logging
from dataclasses import dataclass

from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.request_state import RequestState

log = logging.getLogger(f"vllm.{__name__}")


class Verdict(enum.Enum):
    PENDING = enum.auto()
    ACCEPTED = enum.auto()
    REJECTED = enum.auto()  # also if the request leaves the batch before its step ends


@dataclass(eq=False)
class AwaitedStep:
    """A request's step, for which some of its saves wait."""

    number: int  # as ConnectorMetadata.step
    tokens: int  # vLLM has accepted the step once it has accepted so many tokens of the request
    verdict: Verdict = Verdict.PENDING


class Acceptance:
    """Gives each awaited step its verdict."""

    def __init__(self, statistics: Statistics, steps_in_flight: int) -> None:
        self._steps_in_flight = steps_in_flight
        self._statistics = statistics
        self._warnings = Warnings(log)
        self._pending: dict[RequestState, list[AwaitedStep]] = {}

    def await_step(self, state: RequestState, number: int, scheduled: range) -> AwaitedStep:
        """`scheduled`: the positions of the request's tokens in that step."""
        # Positions behind the known tokens may be drafts, of which vLLM need not accept any.
        known = state.request.num_tokens
        tokens = min(scheduled.stop, known) if scheduled.start < known else known + 1
        step = AwaitedStep(number, tokens)
        self._pending.setdefault(state, []).append(step)
        return step

    def reject_beyond(self, state: RequestState, tokens: int) -> bool:
        """vLLM will accept no more than so many tokens in the request's present blocks. Returns
        whether that rejects a step."""
        steps = [step for step in self._pending.get(state, ()) if step.tokens > tokens]
        for step in steps:
            step.verdict = Verdict.REJECTED
        return bool(steps)

    def update(self, next_step: int) -> bool:
        """Call it after vLLM has taken an output, because vLLM counts a request's NaNs only after
        it has ended that request. Returns whether a step was rejected."""
        has_rejected = False
        for state, steps in list(self._pending.items()):
            self._note_nans(state)
            for step in steps:
                if step.verdict is Verdict.PENDING:
                    step.verdict = _verdict_on(step, state)
                    has_rejected |= step.verdict is Verdict.REJECTED
            steps[:] = [step for step in steps if step.verdict is Verdict.PENDING]
            if not steps:
                del self._pending[state]
            elif state.request.is_running and steps[0].number + self._steps_in_flight <= next_step:
                self._distrust(state, "vLLM has gone on without the output of one of its steps")
        return has_rejected

    def _note_nans(self, state: RequestState) -> None:
        if state.request.has_nan_logits and not state.saves.is_suspect:
            self._statistics.add("requests_with_nans")
            self._distrust(state, "vLLM has found NaN in its logits")

    def _distrust(self, state: RequestState, why: str) -> None:
        state.saves.is_suspect = True
        self._warnings.log(f"a request saves no more KV, because {why}; check this replica")


def _verdict_on(step: AwaitedStep, state: RequestState) -> Verdict:
    if state.saves.is_suspect:
        return Verdict.REJECTED
    if state.request.num_accepted_tokens >= step.tokens:
        return Verdict.ACCEPTED
    return Verdict.PENDING if state.request.num_in_flight_tokens else Verdict.REJECTED
