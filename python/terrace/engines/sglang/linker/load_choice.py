"""Compares loading a hit with computing it, by what this rank has measured."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from terrace.engines.core.load_rule import FAST_LOAD_SHARE, OtherRequests, whole_load_seconds_max
from terrace.engines.core.prefill_timer import PrefillSpeed, PrefillTimer
from terrace.engines.core.search.estimates import sampled_load_seconds
from terrace.engines.sglang.internals.scheduler import SchedulerView
from terrace.engines.sglang.linker.groups import Hit
from terrace.engines.sglang.linker.metrics import counters
from terrace.engines.sglang.linker.options import LinkerOptions

_STEPS_IN_FLIGHT_MAX = 2
# A load waits for the running step, and SGLang has planned another one when it sees its end.
_STEPS_OF_A_LOAD = 2
_SHORT_TOKENS = 256  # a GPU computes them in about one step


@dataclass(frozen=True)
class LoadTimes:
    turn_seconds: float = 0  # for so long, later requests leave the GPU to this one
    step_seconds: float = 0  # until the running step lets the device write
    seconds_max: float = 0  # at a steady rate that is still worth it; 0: unknown


class LoadChoice:
    """Only for the scheduler's thread."""

    def __init__(
        self, scheduler: SchedulerView, options: LinkerOptions, page_tokens: int,
        on_speed: Callable[[PrefillSpeed], None],
    ) -> None:  # fmt: skip
        """`on_speed` gets each new measurement."""
        self._on_speed = on_speed
        self._scheduler = scheduler
        self._options = options
        self._page_tokens = page_tokens
        self._timer = PrefillTimer(_STEPS_IN_FLIGHT_MAX)
        self._speed: PrefillSpeed | None = None
        self._last_step = scheduler.last_step()
        self._open_steps = 0
        self._planned_at = 0.0
        self._running_chunks: list[range] = []

    @property
    def speed(self) -> PrefillSpeed | None:
        return self._speed

    def time_steps(self) -> bool:
        """Call it whenever SGLang begins to plan a step. Returns whether the step since the last
        call computes prompts."""
        now = time.monotonic()
        self._running_chunks = []
        if (step := self._scheduler.last_step()) != self._last_step:
            self._last_step = step
            self._running_chunks = self._scheduler.prefill_chunks()
            self._timer.begin_step(self._running_chunks, self._planned_at)
            self._open_steps += 1
        while self._open_steps > step - self._scheduler.last_accepted_step():
            self._open_steps -= 1
            if (speed := self._timer.end_step(now)) is not None:
                self._speed = speed
                self._on_speed(speed)
        self._planned_at = now
        return bool(self._running_chunks)

    def is_short(self, tokens: int) -> bool:
        """Whether a request should compute so many tokens, and not wait a step for its lookup. The
        answer is equal on all ranks."""
        return tokens < _SHORT_TOKENS and not self._options.always_load

    def times(self, hit: Hit, others: OtherRequests) -> LoadTimes | None:
        """Of a load of the hit's longest prefix. None: the request should compute it."""
        if self._speed is None or self._options.always_load:
            return LoadTimes(turn_seconds=self._options.common.find_deadline)
        speed = self._speed
        tokens = range(hit.first * self._page_tokens, hit.end * self._page_tokens)
        compute_seconds = speed.seconds_of(tokens)
        load_seconds = sampled_load_seconds(hit.search, range(hit.first, hit.end))
        seconds_max = whole_load_seconds_max(load_seconds, compute_seconds, others)
        lost_seconds = _STEPS_OF_A_LOAD * self._timer.step_seconds if others.computing else 0
        if seconds_max is None or (1 + others.computing) * compute_seconds < lost_seconds:
            counters().add("tokens_not_worth_loading", len(tokens))
            return None
        step_seconds = sum(map(speed.seconds_of, self._running_chunks))
        fast_seconds = FAST_LOAD_SHARE * compute_seconds
        turn_seconds = step_seconds + lost_seconds + fast_seconds
        is_fast = load_seconds <= fast_seconds
        return LoadTimes(turn_seconds if is_fast else 0, step_seconds, seconds_max)
