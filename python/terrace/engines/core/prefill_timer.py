"""Measures the speed of an engine's prefill from its finished steps.

It knows no engine, and reads no clock. Times are in seconds.
"""

from __future__ import annotations

import itertools
import statistics
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

# A step with fewer tokens of prompts shows only the costs that every step has.
_PREFILL_TOKENS_MIN = 64
_SAMPLE_STEPS = 4  # at most
_SAMPLES = 16  # the newest ones count
_SHORT_STEPS = 4  # the fastest of so many gives the costs that every step has
_STEP_COSTS_MIN = 1.5  # a step that takes fewer times those costs says little about its tokens
# The cost of attention shows in pairs of samples whose positions differ so much.
_POSITION_RATIO_MIN = 1.2
_POSITION_TOKENS_MIN = 2048
_FIRST_TOKEN_SHARE_MIN = 0.1  # of the cost of the samples' median token


class _Sample(NamedTuple):
    position: float  # the mean of its tokens' positions in their prompts
    token_seconds: float


@dataclass(frozen=True)
class PrefillSpeed:
    token_seconds: float  # of the first token of a prompt
    pair_seconds: float  # that each earlier token adds to a token

    def seconds(self, tokens: int) -> float:
        """Of a prompt of this length."""
        return tokens * (self.token_seconds + self.pair_seconds * tokens / 2)

    def seconds_of(self, positions: range) -> float:
        """Of these tokens of a prompt."""
        return self.seconds(positions.stop) - self.seconds(positions.start)


@dataclass
class _Step:
    planned_at: float
    is_timed: bool
    tokens: int = 0
    position_sum: float = 0
    seconds: float = 0

    @property
    def is_prefill(self) -> bool:
        return self.is_timed and self.tokens >= _PREFILL_TOKENS_MIN


class PrefillTimer:
    """Steps with enough tokens of prompts give samples, wherever in the prompts those are. The
    speed follows from medians, so a few wrong samples do not change it. Not thread-safe."""

    def __init__(self, steps_in_flight: int) -> None:
        # The limit drops a step whose end the engine has never reported.
        self._in_flight: deque[_Step] = deque(maxlen=steps_in_flight)
        self._run: deque[_Step] = deque(maxlen=_SAMPLE_STEPS)  # prefills that another one follows
        self._last_end = -float("inf")
        self._short_steps: deque[float] = deque(maxlen=_SHORT_STEPS)
        self._samples: deque[_Sample] = deque(maxlen=_SAMPLES)
        self._growth = 0.0  # as _growth_of(). It belongs to the model, so it outlives its samples

    @property
    def step_seconds(self) -> float:
        """What every step takes, also without tokens of prompts. 0: unknown."""
        return min(self._short_steps, default=0)

    def begin_step(self, chunks: Iterable[range], now: float, *, is_timed: bool = True) -> None:
        """Call it for every step that the engine plans. `chunks`: the positions that it computes of
        each prompt. Not `is_timed`: the step does not run the model, or waits for other work."""
        step = _Step(now, is_timed)
        for chunk in chunks:
            step.tokens += len(chunk)
            step.position_sum += len(chunk) * (chunk.start + chunk.stop) / 2
        self._in_flight.append(step)

    def end_step(self, now: float) -> PrefillSpeed | None:
        """The oldest step has ended. Returns the speed if that step completes a sample."""
        if not self._in_flight:
            return None
        step = self._in_flight.popleft()
        waited = max(0, self._last_end - step.planned_at)
        step.seconds = now - step.planned_at - waited
        self._last_end = now
        if not step.is_prefill:
            if step.is_timed:
                self._short_steps.append(step.seconds)
            return None
        # An engine that plans ahead may report a step only when it has run the next one, too. So a
        # sample has consecutive prefills, and the time by which the step before them was late.
        step_cost = self.step_seconds
        if not self._run:
            step.seconds += max(0, waited - step_cost)
        self._run.append(step)
        steps = list(self._run)
        if not (self._in_flight and self._in_flight[0].is_prefill):
            self._run.clear()
        elif len(steps) < _SAMPLE_STEPS:
            return None
        return self._add_sample(steps, step_cost)

    def _add_sample(self, steps: Sequence[_Step], step_cost: float) -> PrefillSpeed | None:
        seconds = sum(step.seconds - step_cost for step in steps)
        if step_cost + seconds <= _STEP_COSTS_MIN * step_cost:
            if self._short_steps:  # so that an outdated cost cannot prevent all samples
                self._short_steps.popleft()
            return None
        tokens = sum(step.tokens for step in steps)
        position = sum(step.position_sum for step in steps) / tokens
        self._samples.append(_Sample(position, seconds / tokens))
        if (growth := _growth_of(sorted(self._samples))) is not None:
            self._growth = growth
        first_token_seconds = statistics.median(
            each.token_seconds / (1 + self._growth * each.position) for each in self._samples
        )
        return PrefillSpeed(first_token_seconds, self._growth * first_token_seconds)


def _growth_of(samples: Sequence[_Sample]) -> float | None:
    """What each earlier token adds to a token's cost, as a share of the first token's. It follows
    from the Theil-Sen line through the sorted samples. None: their positions are too alike."""
    slopes = [
        (late.token_seconds - early.token_seconds) / (late.position - early.position)
        for early, late in itertools.combinations(samples, 2)
        if late.position >= _POSITION_RATIO_MIN * early.position + _POSITION_TOKENS_MIN
    ]
    if len(slopes) < 2 * len(samples):  # one sample could be in half of the pairs
        return None
    steepest = statistics.median(each.token_seconds / each.position for each in samples)
    slope = min(max(statistics.median(slopes), 0), (1 - _FIRST_TOKEN_SHARE_MIN) * steepest)
    first = statistics.median_high(each.token_seconds - slope * each.position for each in samples)
    return slope / first
