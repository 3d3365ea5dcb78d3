"""Runs engines without a model in simulated time."""

from __future__ import annotations

import collections
import heapq
import time
from collections.abc import Iterator, Sequence
from typing import Any

from simulated_link import Link

from serving_parts.gpu import Gpu
from serving_parts.service import Service
from serving_parts.traffic import Arrival

_EMPTY_STEPS_MAX = 50_000  # in a row


class Clock:
    """Stands in for time.monotonic(), so that a connector's timers see the simulated GPU."""

    def __init__(self) -> None:
        self._last = time.monotonic()
        self._offset = self._last - time.perf_counter()

    def __call__(self) -> float:
        self._last = max(self._last, time.perf_counter() + self._offset)
        return self._last

    def set(self, now: float) -> None:
        """It runs on from there, but never backwards."""
        self._offset = now - time.perf_counter()


class Replica:
    """vLLM's loop with async scheduling: it plans a step while the GPU runs the one before."""

    def __init__(self, engine: Any, gpu: Gpu, threads: Any, service: Service) -> None:
        self._engine, self._gpu, self._threads, self._service = engine, gpu, threads, service
        self._now = self._gpu_free = 0.0
        self._ends: collections.deque[float] = collections.deque()  # of the steps in flight
        self._last_token: dict[str, tuple[float, list[float]]] = {}  # and where the next one counts
        self._message_bytes = self._empty_steps = 0
        self.link = link = engine.connector and Link(engine.connector, gpu.load_seconds)
        if link is not None:
            engine.before_output = lambda output: link.end_step(output, self._now)

    def serve(self, arrivals: Sequence[Arrival]) -> Iterator[float]:
        """Yields the time at which it goes on."""
        engine, due, requests = self._engine, collections.deque(arrivals), []
        while due or self._ends or engine.scheduler.has_requests():
            if not (self._ends or engine.scheduler.has_requests()):
                self._now = max(self._now, due[0].time)
                yield self._now
            while due and due[0].time <= self._now:
                requests.append(self._add(due.popleft()))
            if not (engine.scheduler.has_requests() and self._begin_step()) or len(self._ends) > 1:
                self._now = self._ends.popleft()
                yield self._now
                self._end_step()
            if self._empty_steps > _EMPTY_STEPS_MAX:
                raise RuntimeError(f"the engine makes no progress: {engine.counters}")
        self._service.preemptions += sum(request.num_preemptions for request in requests)
        self._service.counters += engine.counters

    def _add(self, arrival: Arrival) -> Any:
        hashes = arrival.block_hashes()
        request = self._engine.request(arrival.tokens, arrival.answer_tokens, after=hashes)
        self._last_token[request.request_id] = arrival.time, self._service.first_tokens
        return self._engine.add(request)

    def _begin_step(self) -> bool:
        """Returns whether it computes."""
        engine, requests = self._engine, self._engine.scheduler.requests
        scheduled = engine.begin_step().output.num_scheduled_tokens
        costs = engine.take_costs()
        work = [(new, requests[name].num_computed_tokens) for name, new in scheduled.items()]
        seconds = self._gpu.seconds(work) + costs["scheduler"] + costs["worker"] + costs["blocked"]
        begins = max(self._now, self._gpu_free)
        seconds, has_loads = (
            self.link.begin_step(begins, seconds) if self.link else (seconds, False)
        )
        self._gpu_free = begins + seconds
        self._ends.append(self._gpu_free)
        if has_loads:
            self._threads.settle()  # a CPU copies here in place of the simulated link
        prefill = sum(new for new in scheduled.values() if new > 1)
        self._service.prefill_tokens += prefill
        self._service.cpu.update({name: costs[name] for name in ("scheduler", "worker")})
        # The other threads get as much real time as the step takes. Most steps give them no work.
        before, self._message_bytes = self._message_bytes, costs["bytes"]
        if prefill or len(requests) > len(scheduled) or self._message_bytes > before:
            self._threads.settle(seconds)
        self._empty_steps = 0 if scheduled else self._empty_steps + 1
        return bool(scheduled)

    def _end_step(self) -> None:
        for name in self._engine.end_step():
            since, latencies = self._last_token[name]
            latencies.append(self._now - since)
            self._last_token[name] = self._now, self._service.gaps


def serve_in_turn(replicas: Sequence[Replica], arrivals: Sequence[Arrival], clock: Clock) -> None:
    """Each replica gets every n-th request."""
    runs = [each.serve(arrivals[i :: len(replicas)]) for i, each in enumerate(replicas)]
    start, events = clock(), [(0.0, number) for number in range(len(runs))]
    while events:
        now, number = heapq.heappop(events)
        clock.set(start + now)
        if (then := next(runs[number], None)) is not None:
            heapq.heappush(events, (then, number))
