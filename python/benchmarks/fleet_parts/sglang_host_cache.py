"""Gives the loads of SGLang's host cache their simulated time."""

from __future__ import annotations

import functools
from typing import Any

from sglang_scheduler import Scheduler

from fleet_parts.hosts import Host
from fleet_parts.sglang_replica import SglangHooks, Timeline


class HostLoads(SglangHooks):
    """The host cache loads by layer, with PCIe to itself. Its writes take no time."""

    def __init__(self, host: Host, engine: Scheduler, timeline: Timeline) -> None:
        self._host = host
        self._timeline = timeline
        self._tokens = 0  # for the next step
        self._controller = engine.cache.cache_controller
        for name in ("start_loading", "start_writing"):
            copy = getattr(self._controller, name)
            setattr(self._controller, name, functools.partial(self._copy, copy))

    def _copy(self, copy: Any, *given: Any) -> Any:
        """A GPU would make these copies."""
        with self._timeline.uncounted():
            queued = self._queued_tokens()
            result = copy(*given)
            self._tokens += queued - self._queued_tokens()
        return result

    def _queued_tokens(self) -> int:
        return sum(len(each.device_indices) for each in self._controller.load_queue)

    def step_seconds(self, begins: float, seconds: float) -> float:
        size = self._host.hit_bytes(self._tokens)
        self._tokens = 0
        return max(seconds, size / self._host.pcie_rate)
