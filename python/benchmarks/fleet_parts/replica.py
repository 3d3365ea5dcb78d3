"""vLLM's scheduler with a simulated GPU, and what it needs of a cache."""

from __future__ import annotations

import collections
import functools
import hashlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any

from fleet_parts.events import Callback, Events, Process
from fleet_parts.hosts import BLOCK_TOKENS, PROMPT_TOKENS_MAX, Host
from fleet_parts.pipeline import Pipeline
from fleet_parts.sessions import ANSWER_TOKENS_MAX, Turn

_EMPTY_STEP_SECONDS = 0.002
STEADY_STEPS = 3  # after so many steps without a change, the further ones are only counted
_LAST_STEPS = 3  # of an answer, which the scheduler always plans
# The scheduler plans a step at least so often: while some request waits, and otherwise.
_WAITING_SECONDS_MAX = 0.5
_STEADY_SECONDS_MAX = 10


@dataclass(eq=False)
class Request:
    """Times are in seconds."""

    turn: Turn
    known_tokens: int  # that an earlier prompt had, or that this request has reached
    sent: float
    on_answer: Callback
    user: int
    first_token: float | None = None
    answered: float | None = None
    recomputed_tokens: int = 0  # known ones that an engine has computed for it

    def __post_init__(self) -> None:
        self.reusable_tokens = self.known_tokens  # that an earlier prompt had


def count_chunk(
    counters: collections.Counter[str], host: Host, request: Request, chunk: range
) -> float:
    """A step computes these positions of the request. Returns their needed time; see demand.py."""
    new = range(request.known_tokens, chunk.stop)
    if len(chunk) > 1:
        counters["computed_tokens"] += len(chunk)
        counters["new_tokens"] += len(new)
        request.recomputed_tokens += len(chunk) - len(new)
    if not new:
        return 0
    request.known_tokens = new.stop
    return host.chunk_seconds(new)


def repeatable_steps(step_seconds: float, tokens_left: Iterable[int], *, has_waiting: bool) -> int:
    """How often a steady step may be counted in place of running. `tokens_left`: of each answer."""
    seconds_max = _WAITING_SECONDS_MAX if has_waiting else _STEADY_SECONDS_MAX
    return min([int(seconds_max / step_seconds), *(left - _LAST_STEPS for left in tokens_left)])


class CacheHooks:
    """How a cache takes part in a replica's steps. This base is an engine without a cache."""

    has_news = False  # the cache sets it when the scheduler must plan the next steps

    def before_step(self, *, has_waiting: bool) -> None:
        """`has_waiting`: some request did not run in the last step."""

    def after_planning(self, begins: float, seconds: float) -> float:
        """The GPU will compute the step at this time and for so long. Returns how long it lasts."""
        return seconds

    def count_step(self) -> None:
        """A step that equals the last one has ended, without a call of the scheduler."""


def start_engine(host: Host, transfer: dict[str, Any] | None) -> Any:
    """`transfer`: the configuration of its connector."""
    from model_free import engine as rig

    windows = (*host.windows, None)
    other_layers = host.layers - len(windows) if host.is_detailed else 0
    engine = rig.Engine(
        rig.Model(windows, layers_without_kv=other_layers),
        transfer,
        blocks=host.cache_bytes // host.block_bytes,
        block_size=host.block_tokens,
        max_model_len=PROMPT_TOKENS_MAX + BLOCK_TOKENS + ANSWER_TOKENS_MAX,
    )
    while engine.scheduler.has_requests():
        engine.begin_step()
        engine.end_step()
    engine.take_costs()
    return engine


@functools.cache
def _hashes_of(block: int, count: int) -> list[bytes]:
    """Of the engine's blocks in one block of the traffic."""
    return [hashlib.sha256(b"%d %d" % (block, place)).digest() for place in range(count)]


class Replica:
    """vLLM's loop with async scheduling: it plans a step while the GPU runs the one before."""

    def __init__(self, events: Events, host: Host, engine: Any, hooks: CacheHooks) -> None:
        self._events = events
        self._host = host
        self._engine = engine
        self._hooks = hooks
        self._pipeline = Pipeline()
        self.counters: collections.Counter[str] = engine.counters  # with its connector's
        self._arrived: list[Request] = []
        self._requests: dict[str, tuple[Request, Any]] = {}  # with vLLM's, by id
        self._step_ends: collections.deque[float] = collections.deque()
        self._running: list[Any] = []  # vLLM's requests of the last step
        self._step_seconds = 0.0
        self._needed_seconds = 0.0  # of the last step; see demand.py
        self._steady_steps = 0
        self._is_idle = True

    @property
    def load(self) -> int:
        return len(self._arrived) + len(self._requests)

    def send(self, request: Request) -> None:
        self._arrived.append(request)
        self._wake()

    def stop(self) -> None:
        """As after a signal, with the time to finish its requests."""
        self._engine.begin_stop()
        self._hooks.has_news = True
        self._wake()

    def _wake(self) -> None:
        if self._is_idle:
            self._is_idle = False
            self._events.start(self._run())

    def _run(self) -> Process:
        has_requests: Callable[[], bool] = self._engine.scheduler.has_requests
        may_repeat = not self._host.is_detailed
        while self._arrived or self._step_ends or has_requests():
            if self._steady_steps >= STEADY_STEPS and self._requests and may_repeat:
                yield from self._repeat_step()
            if self._arrived or has_requests():
                self._begin_step()
            else:
                self._running = []
            if len(self._step_ends) > 1 or not self._running:
                yield self._step_ends.popleft()
                self._end_step()
        self._is_idle = True

    def _repeat_step(self) -> Process:
        """Shortens the answers in place of decoding them, so those tokens take no blocks."""
        has_waiting = len(self._running) < len(self._requests)
        left = (each.max_tokens - each.num_output_tokens for each in self._running)
        steps_max = repeatable_steps(self._step_seconds, left, has_waiting=has_waiting)
        steps = 0
        while steps < steps_max and not (self._arrived or self._hooks.has_news):
            steps += 1
            yield self._events.now + self._step_seconds
            if self._running:
                self._hooks.count_step()
                self.counters["needed_seconds"] += self._needed_seconds
        for request in self._running:
            request.max_tokens -= steps
        if self._step_ends:
            self._step_ends[0] += steps * self._step_seconds

    def _begin_step(self) -> None:
        self._hooks.before_step(has_waiting=len(self._running) < self.load)
        has_arrivals = bool(self._arrived)
        while self._arrived:
            self._admit(self._arrived.pop(0))
        scheduled = self._engine.begin_step().output.num_scheduled_tokens
        running = []
        chunks = []
        self._needed_seconds = 0.0
        for name, tokens in scheduled.items():
            request, theirs = self._requests[name]
            running.append(theirs)
            chunks.append(range(theirs.num_computed_tokens - tokens, theirs.num_computed_tokens))
            self._needed_seconds += count_chunk(self.counters, self._host, request, chunks[-1])
        self.counters["needed_seconds"] += self._needed_seconds
        costs = self._engine.take_costs()
        launched = self._pipeline.launch(
            self._events.now, costs["scheduler"], costs["worker"], computes=bool(chunks)
        )
        begins = max([launched, *self._step_ends])
        seconds = self._host.seconds(chunks) if chunks else _EMPTY_STEP_SECONDS
        self._step_seconds = self._hooks.after_planning(begins, seconds)
        self._step_ends.append(begins + self._step_seconds)
        only_decodes = sum(scheduled.values()) == len(running) and running == self._running
        is_steady = only_decodes and not (has_arrivals or self._hooks.has_news)
        self._steady_steps = self._steady_steps + 1 if is_steady else 0
        self._hooks.has_news = False
        self._running = running

    def _admit(self, request: Request) -> None:
        turn = request.turn
        count = BLOCK_TOKENS // self._host.block_tokens
        hashes = [each for block in turn.blocks for each in _hashes_of(block, count)]
        theirs = self._engine.request(turn.prompt_tokens, turn.answer_tokens, after=hashes)
        self._requests[theirs.request_id] = request, theirs
        self._engine.add(theirs)

    def _end_step(self) -> None:
        for name in self._engine.end_step():
            request, theirs = self._requests[name]
            if request.first_token is None:
                request.first_token = self._events.now
            if theirs.is_finished():
                del self._requests[name]
                self._steady_steps = 0
                request.answered = self._events.now
                request.on_answer()
