"""Gives the copies of SGLang's host cache their simulated time."""

from __future__ import annotations

import functools
from typing import Any

from sglang_scheduler import Scheduler

from fleet_parts.hosts import Host
from fleet_parts.sglang_replica import SglangHooks, Timeline


class HostLoads(SglangHooks):
    """The host cache loads by layer, with PCIe to itself. Under write_back, SGLang's next step and
    its loads wait for the write of the evicted pages. Other writes take no time, and neither do
    those of windows."""

    def __init__(self, host: Host, engine: Scheduler, timeline: Timeline) -> None:
        self._host = host
        self._timeline = timeline
        # For the next step.
        self._loaded_tokens = 0
        self._awaited_tokens = 0
        self._awaits_writes = bool(engine.cache.is_write_back)
        self._controller = engine.cache.cache_controller
        for name in ("start_loading", "start_writing"):
            copy = getattr(self._controller, name)
            setattr(self._controller, name, functools.partial(self._copy, copy))

    def _copy(self, copy: Any, *given: Any) -> Any:
        """A GPU would make these copies."""
        with self._timeline.uncounted():
            loads, writes = self._queued_tokens()
            result = copy(*given)
            loads_left, writes_left = self._queued_tokens()
            self._loaded_tokens += loads - loads_left
            if self._awaits_writes:
                self._awaited_tokens += writes - writes_left
        return result

    def _queued_tokens(self) -> list[int]:
        queues = self._controller.load_queue, self._controller.write_queue
        return [sum(len(each.device_indices) for each in queue) for queue in queues]

    def step_seconds(self, begins: float, seconds: float) -> float:
        host = self._host
        write_seconds = self._awaited_tokens * host.token_bytes / host.pcie_rate
        load_seconds = host.hit_bytes(self._loaded_tokens) / host.pcie_rate
        self._loaded_tokens = 0
        self._awaited_tokens = 0
        return write_seconds + max(seconds, load_seconds)
