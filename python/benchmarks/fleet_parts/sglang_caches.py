"""The caches of a fleet of SGLang replicas: none, SGLang's host cache, and Terrace's linker."""

from __future__ import annotations

import collections
import contextlib
import functools
from collections.abc import Sequence
from typing import Any

from sglang_engine import linker
from sglang_scheduler import Scheduler

from fleet_parts import caches
from fleet_parts.caches import Cache, Hardware
from fleet_parts.hosts import BLOCK_TOKENS, Host
from fleet_parts.sglang_linker import SimulatedLinker
from fleet_parts.sglang_replica import Attach, SglangHooks, SglangReplica, Timeline
from fleet_parts.terrace_cluster import Cluster

# A run then is one object of the nodes' sizes. The rings only save the benchmark's own memory.
_LINKER_OPTIONS = {"run_tokens": BLOCK_TOKENS, "load_ring_mib": 8}


class _HostLoads(SglangHooks):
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


class SglangCache(Cache):
    """SGLang alone, or with its host cache in the DRAM that a node would have."""

    def __init__(self, hardware: Hardware, name: str, page_tokens: int) -> None:
        super().__init__(hardware)
        self._name = name
        self._page_tokens = page_tokens

    def start_replica(self, host: int) -> SglangReplica:
        sizes = self._hardware.host
        if self._name == caches.NONE:
            return self._start({}, lambda *_: SglangHooks())
        options = {
            "enable_hierarchical_cache": True,
            "hicache_ratio": sizes.dram_blocks * sizes.block_bytes / sizes.cache_bytes,
            "hicache_write_policy": caches.WRITE_POLICIES[self._name],
        }
        return self._start(options, functools.partial(_HostLoads, sizes))

    def _start(self, options: dict[str, Any], attach: Attach) -> SglangReplica:
        replica = SglangReplica(self._hardware, options | {"page_size": self._page_tokens}, attach)
        self.callback(replica.process.kill)
        return replica


class LinkerCache(SglangCache):
    is_lru = False

    def __init__(
        self, hardware: Hardware, name: str, page_tokens: int, node_options: Sequence[str]
    ) -> None:
        super().__init__(hardware, name, page_tokens)
        with contextlib.ExitStack() as stack:
            self._cluster = stack.enter_context(Cluster(hardware))
            self._cluster.start(node_options)
            self.push(stack.pop_all())

    def start_replica(self, host: int) -> SglangReplica:
        clock = self._cluster.clock
        clock.enter_host(host)
        endpoints = [node.endpoint for node in self._cluster.nodes]
        options = linker(",".join(endpoints), **_LINKER_OPTIONS, **caches.OF_LINKER[self._name])
        attach = functools.partial(SimulatedLinker, self._hardware, clock, host, endpoints)
        replica = self._start(options, attach)
        clock.processes.append(replica.process.pid)
        return replica

    def counters(self) -> collections.Counter[str]:
        return self._cluster.counters()

    def freeze(self, host: int) -> None:
        self._cluster.freeze(host)
