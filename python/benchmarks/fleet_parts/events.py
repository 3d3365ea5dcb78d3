"""The simulated time, in seconds from the start of a run."""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Iterator

Callback = Callable[[], None]
# A process yields the time at which it goes on, or a function that gets the callback to resume it.
Process = Iterator[float | Callable[[Callback], None]]


class Events:
    def __init__(self) -> None:
        self.now = 0.0
        self._queue: list[tuple[float, int, Callback]] = []
        self._numbers = itertools.count()

    def at(self, time: float, callback: Callback) -> None:
        heapq.heappush(self._queue, (max(time, self.now), next(self._numbers), callback))

    def start(self, process: Process) -> None:
        def resume() -> None:
            awaited = next(process, None)
            if callable(awaited):
                awaited(lambda: self.at(self.now, resume))
            elif awaited is not None:
                self.at(awaited, resume)

        self.at(self.now, resume)

    def run_until(self, is_over: Callable[[], bool]) -> None:
        while not is_over():
            self.now, _, callback = heapq.heappop(self._queue)
            callback()

    def run_for(self, seconds: float) -> None:
        end = self.now + seconds
        self.at(end, lambda: None)
        self.run_until(lambda: self.now >= end)
