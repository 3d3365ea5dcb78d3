"""Gives simulated time to what the threads of a HiCache storage backend move.

The threads' work takes no simulated time. After each real load, its thread waits until the
simulated links have moved the bytes. No thread waits for a write.
"""

from __future__ import annotations

import collections
import functools
import threading
from collections.abc import Callable, Mapping
from typing import Any

from sglang_scheduler import Scheduler

from fleet_parts.hosts import Host
from fleet_parts.links import Link, Transfer
from fleet_parts.sglang_host_cache import HostLoads
from fleet_parts.sglang_replica import Timeline
from fleet_parts.shared_clock import SharedClock


class StorageThreads(HostLoads):
    """In a replica's process. A subclass wraps the methods of its backend."""

    def __init__(
        self, host: Host, clock: SharedClock, engine: Scheduler, timeline: Timeline
    ) -> None:
        super().__init__(host, engine, timeline)
        self._clock = clock
        self._cache = engine.cache
        self._backend = self._controller.storage_backend
        self._counters = collections.Counter[str]()
        # What the threads have moved, and the event that one waits for.
        self._moved = collections.deque[tuple[Mapping[Link, float], threading.Event | None]]()
        clock.watch_from_child()

    def _await_read(self, sizes: Mapping[Link, float]) -> None:
        """On a thread of the backend."""
        if sizes:
            has_arrived = threading.Event()
            self._moved.append((sizes, has_arrived))
            has_arrived.wait()

    def _start_write(self, sizes: Mapping[Link, float]) -> None:
        """On a thread of the backend."""
        self._moved.append((sizes, None))

    def before_step(self) -> None:
        self._run_threads()

    def after_step(self) -> None:
        self._run_threads()

    def _run_threads(self) -> None:
        self._clock.publish()
        if self.is_busy():
            self._clock.settle()
        while self._moved:
            sizes, has_arrived = self._moved.popleft()
            if has_arrived is not None:
                Transfer(sizes, functools.partial(self._arrive, has_arrived))
            for link, size in sizes.items() if has_arrived is None else ():
                link.add(None, size)

    def _arrive(self, has_arrived: threading.Event) -> None:
        self._timeline.has_news = True
        has_arrived.set()
        self._run_threads()

    def is_busy(self) -> bool:
        return bool(self._cache.transfers_in_flight())

    def counters(self) -> Mapping[str, float]:
        return self._counters


def wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> None:
    """The wrapper gets the method as its first argument."""
    setattr(owner, name, functools.partial(wrapper, getattr(owner, name)))
