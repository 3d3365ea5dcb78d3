"""SGLang's scheduler with a simulated GPU, in a process of its own."""

from __future__ import annotations

import collections
import contextlib
import functools
import gc
import hashlib
import io
import itertools
import math
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from typing import Any

from sglang_scheduler import VOCABULARY, Answer, Scheduler

from fleet_parts.caches import Hardware
from fleet_parts.hosts import BLOCK_TOKENS, Host
from fleet_parts.lockstep import Child, Parent
from fleet_parts.replica import STEADY_STEPS, Request, count_chunk, repeatable_steps
from fleet_parts.sessions import LAST_TOKENS

_RUNNING_REQUESTS_MAX = 256
_WINDOW_SHARE = 0.8  # the default of its option swa_full_tokens_ratio
_POLL_SECONDS = 0.002  # between two passes of a loop that has requests, but no step


class Timeline:
    """The time of the scheduler's thread: its measured CPU time, and its simulated waits."""

    def __init__(self, parent: Parent) -> None:
        self.events = parent
        self.has_news = False  # a request has arrived, or a load has ended
        self._counted = time.thread_time()
        self._is_counting = True

    @contextlib.contextmanager
    def uncounted(self) -> Iterator[None]:
        """The thread's CPU time so far passes. That in this context is the benchmark's own."""
        was_counting = self._is_counting
        self._is_counting = False
        if was_counting:
            self.wait(self.events.now + time.thread_time() - self._counted)
        try:
            yield
        finally:
            self._is_counting = was_counting
            self._counted = time.thread_time()

    def wait(self, until: float, is_over: Callable[[], bool] = bool) -> None:
        """Only in uncounted()."""
        if self.events.now < until < math.inf and not is_over():
            self.events.at(until, lambda: None)
        self.events.run_until(lambda: self.events.now >= until or is_over())


class SglangHooks:
    """How a cache takes part in the steps. This base is SGLang without a cache."""

    def before_step(self) -> None:
        """SGLang is about to plan it."""

    def step_seconds(self, begins: float, seconds: float) -> float:
        """The GPU will compute a step at this time and for so long. Returns how long it lasts."""
        return seconds

    def after_step(self) -> None:
        """SGLang has ended a pass of its loop."""

    def is_busy(self) -> bool:
        """Whether SGLang's next passes have work for it."""
        return False

    def counters(self) -> Mapping[str, float]:
        return {}


Attach = Callable[[Scheduler, Timeline], SglangHooks]


@functools.lru_cache(maxsize=1 << 16)
def _tokens_of(name: int | str, count: int) -> list[int]:
    return [VOCABULARY[byte] for byte in hashlib.shake_128(str(name).encode()).digest(count)]


class _Engine(Scheduler):
    """In the child."""

    def __init__(self, parent: Parent, host: Host, options: dict[str, Any]) -> None:
        # SGLang has a pool for the windows beside that for full attention.
        tokens = int(host.cache_bytes / host.token_bytes / (1 + _WINDOW_SHARE * len(host.windows)))
        sizes = {"max_total_tokens": tokens, "max_running_requests": _RUNNING_REQUESTS_MAX}
        with contextlib.redirect_stderr(io.StringIO()):  # its progress bars
            super().__init__("hybrid" if host.windows else "dense", **sizes | options)
        self._parent = parent
        self._host = host
        self._arrived: list[tuple[int, Request]] = []
        self._requests: dict[str, tuple[int, Request]] = {}  # with the parent's numbers, by name
        self._step_ends: collections.deque[float] = collections.deque()
        self._running: list[str] = []  # in the last step
        self._step_seconds = 0.0
        self._needed_seconds = 0.0  # of the last step; see demand.py
        self._steady_steps = 0
        self._is_begun = False
        self._is_stopping = False

    def serve(self, attach: Attach) -> None:
        self._time = timeline = Timeline(self._parent)
        self._hooks = attach(self, timeline)
        self._parent.handlers.update(
            begin=self._begin, arrive=self._arrive, count=self._count, stop=self._stop
        )
        gc.freeze()
        self._parent.run_until(lambda: self._is_begun)
        while self._requests or self._arrived or not self._is_stopping:
            with timeline.uncounted():
                self._hooks.after_step()
                self._wait_for_work()
                self._take_arrivals()
                self._hooks.before_step()
            self.step()
        self.sglang.release_host_resources()
        self._parent.run_until(bool)  # it still answers the parent

    def _stop(self) -> None:
        self._is_stopping = True
        self._time.has_news = True

    def _begin(self, epoch: float) -> None:
        time.monotonic = lambda: epoch + self._parent.now
        self._is_begun = True

    def _arrive(self, number: int, request: Request) -> None:
        self._arrived.append((number, request))
        self._time.has_news = True

    def _count(self) -> None:
        self._parent.tell("counters", {**self.counters, **self._hooks.counters()})

    def _wait_for_work(self) -> None:
        timeline = self._time
        is_busy = self._hooks.is_busy()
        if not self._step_ends:
            seconds = _POLL_SECONDS if self._requests or is_busy else math.inf
            timeline.wait(self._parent.now + seconds, lambda: timeline.has_news)
        elif self._steady_steps >= STEADY_STEPS and not (is_busy or self._host.is_detailed):
            self._repeat_step()
        if timeline.has_news:
            self._steady_steps = 0
        timeline.has_news = False

    def _repeat_step(self) -> None:
        """Shortens the answers in place of decoding them, so those tokens take no memory."""
        running = self.sglang.running_batch.reqs
        has_waiting = len(running) < len(self._requests)
        left = (each.sampling_params.max_new_tokens - len(each.output_ids) for each in running)
        steps_max = repeatable_steps(self._step_seconds, left, has_waiting=has_waiting)
        if steps_max <= 0:
            return
        began = self._parent.now
        self._time.wait(began + steps_max * self._step_seconds, lambda: self._time.has_news)
        steps = min(steps_max, math.ceil((self._parent.now - began) / self._step_seconds))
        self._time.wait(began + steps * self._step_seconds)
        self.counters["needed_seconds"] += steps * self._needed_seconds
        for request in running:
            request.sampling_params.max_new_tokens -= steps
        self._step_ends[0] += steps * self._step_seconds

    def _take_arrivals(self) -> None:
        for number, request in self._arrived:
            blocks = (_tokens_of(block, BLOCK_TOKENS) for block in request.turn.blocks)
            rest = _tokens_of(f"{self._parent.now} {number}", LAST_TOKENS)
            answer = self.add(itertools.chain(*blocks, rest), request.turn.answer_tokens)
            self._requests[answer.name] = number, request
        self._arrived.clear()

    def _forward(self, batch: Any, **options: Any) -> Any:
        with self._time.uncounted():
            return super()._forward(batch, **options)

    def on_forward(self, chunks: dict[str, range]) -> None:
        self._needed_seconds = sum(
            count_chunk(self.counters, self._host, self._requests[name][1], chunk)
            for name, chunk in chunks.items()
            if name in self._requests
        )
        self.counters["needed_seconds"] += self._needed_seconds
        begins = max([self._parent.now, *self._step_ends])
        seconds = self._host.seconds(chunks.values())
        self._step_seconds = self._hooks.step_seconds(begins, seconds)
        self._step_ends.append(begins + self._step_seconds)
        is_decoding = all(len(each) == 1 for each in chunks.values())
        waits_for_copy = self._step_seconds > seconds
        is_steady = list(chunks) == self._running and is_decoding and not waits_for_copy
        self._steady_steps = self._steady_steps + 1 if is_steady else 0
        self._running = list(chunks)

    def on_result(self) -> None:
        with self._time.uncounted():
            self._time.wait(self._step_ends.popleft())

    def on_tokens(self, answer: Answer) -> None:
        number, request = self._requests[answer.name]
        if request.first_token is None:
            request.first_token = self._parent.now
            self._parent.tell("first_token", number, self._parent.now)
        if answer.end is not None:
            assert answer.end["type"] == "length", answer.end
            del self._requests[answer.name]
            self._steady_steps = 0
            self._parent.tell("answer", number)


class SglangReplica:
    """As Replica, in the parent."""

    def __init__(self, hardware: Hardware, options: dict[str, Any], attach: Attach) -> None:
        """`options`: SGLang's. Call it before the simulated time begins."""
        self._events = hardware.events
        self._requests: dict[int, Request] = {}
        self._numbers = itertools.count()
        self._counters: collections.Counter[str] = collections.Counter()

        def main(parent: Parent) -> None:
            parent.share(hardware.links)
            _Engine(parent, hardware.host, options).serve(attach)

        handlers = {
            "first_token": self._note_first_token,
            "answer": self._answer,
            "counters": self._note_counters,
        }
        self.process = Child(hardware.events, hardware.links, main, handlers)
        self._events.at(0, lambda: self.process.call("begin", time.monotonic()))

    @property
    def load(self) -> int:
        return len(self._requests)

    @property
    def counters(self) -> collections.Counter[str]:
        self.process.call("count")
        return self._counters

    def send(self, request: Request) -> None:
        number = next(self._numbers)
        self._requests[number] = request
        self.process.call("arrive", number, replace(request, on_answer=bool))

    def stop(self) -> None:
        """It finishes its requests, and then closes its cache."""
        self.process.call("stop")

    def _note_first_token(self, number: int, now: float) -> None:
        self._requests[number].first_token = now

    def _answer(self, number: int) -> None:
        request = self._requests.pop(number)
        request.answered = self._events.now
        request.on_answer()

    def _note_counters(self, counters: Mapping[str, float]) -> None:
        self._counters = collections.Counter(counters)
