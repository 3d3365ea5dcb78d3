"""Terrace's real connector in each engine, over simulated links to its real cluster."""

from __future__ import annotations

import collections
import contextlib
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from model_free import engine as rig
from support.waiting import until
from terrace.engines.core import options as adapter_options
from terrace.engines.vllm.connector.scheduler import lookup, prefetch
from terrace.engines.vllm.connector.worker import loads as worker_loads

from fleet_parts.caches import Cache, Hardware
from fleet_parts.events import Callback
from fleet_parts.hosts import BLOCK_TOKENS, LOOKUP_SECONDS
from fleet_parts.links import Transfer
from fleet_parts.replica import CacheHooks, start_engine
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_cluster import Cluster, reach_nodes
from fleet_parts.terrace_loads import SimulatedLoads
from fleet_parts.terrace_rates import SIMULATED_TIERS, Rates
from fleet_parts.terrace_saves import SimulatedSaves

# These only save the benchmark's own time and memory.
_CONNECTOR_OPTIONS = {"head_groups": 1, "load_ring_mib": 8}


class _CpuTime:
    def __init__(self, thread: threading.Thread) -> None:
        self._clock = time.pthread_getcpuclockid(thread.ident)
        self._taken = time.clock_gettime(self._clock)

    def take(self) -> float:
        """The thread's seconds since the last call."""
        before = self._taken
        self._taken = time.clock_gettime(self._clock)
        return self._taken - before


class _Connector(CacheHooks):
    """Puts the simulated links between one engine's connector and the nodes."""

    def __init__(
        self,
        hardware: Hardware,
        clock: SharedClock,
        engine: Any,
        host: int,
        endpoints: Sequence[str],
    ) -> None:
        self._hardware = hardware
        self._clock = clock
        self._engine = engine
        self._own = hardware.links[host]
        self._side = side = engine.connector._scheduler
        worker = engine.workers[0].connector._worker
        worker_client = worker._caches.client
        until(lambda: side._service.groups, "the scheduler has opened its namespaces")
        hosts = reach_nodes(side._client, endpoints, host)
        reach_nodes(worker_client, endpoints, host)
        self._links = {node: hardware.links[number] for node, number in hosts.items()}
        self._rates = Rates(endpoints)
        self.loads = SimulatedLoads(
            hardware,
            clock,
            worker_client,
            host=host,
            hosts=hosts,
            rates=self._rates,
            on_end=self._note_news,
        )
        SimulatedSaves(
            hardware, clock, worker, engine.costs, own=self._own, links=self._links, poll=self._poll
        )
        self._prefetches: dict[bytes, Callback] = {}  # what ends each, by its prompt's last hash
        self._has_waiting = False
        self._real_prefetch = side._service.prefetch
        side._service.prefetch = self._prefetch
        side._service.wait = self._wait_for_lookup
        self._lookup_time = _CpuTime(side._tasks._thread)
        self._check_time = _CpuTime(worker._weights.check._thread)
        worker_client.rates = lambda: b""

    def _note_news(self) -> None:
        self.has_news = True

    def _poll(self) -> None:
        """As vLLM does while a worker waits for its next step."""
        self._engine.workers[0].poll()
        self.loads.end_poll()
        self._note_news()

    def _wait_for_lookup(self, holds: Callable[[], bool], seconds_max: float) -> bool:
        """The scheduler pays for the whole lookup, and not for the benchmark's way to wait."""
        began = time.thread_time()
        self._clock.settle()
        self._engine.costs["scheduler"] -= time.thread_time() - began
        has_come = holds()
        seconds = self._lookup_time.take() + LOOKUP_SECONDS if has_come else seconds_max
        self._engine.costs["scheduler"] += seconds
        return has_come

    def before_step(self, *, has_waiting: bool) -> None:
        self._has_waiting = has_waiting
        self._lookup_time.take()
        self._clock.publish()
        if has_waiting:
            rates = self._rates.text(self._hardware.host.scale, self._hardware.events.now)
            self._side._client.add_rates(rates)

    def after_planning(self, begins: float, seconds: float) -> float:
        metadata = self._engine.in_flight[-1].output.kv_connector_metadata
        for load in metadata.loads:
            request = self._engine.scheduler.requests[load.jump or load.request]
            self._end_prefetch(request.block_hashes[-1])
        has_claim_work = self._side._claims.is_busy
        if metadata.has_work or self._has_waiting or has_claim_work:
            self._clock.settle()
        # As if that thread always held the GIL. It delays the next step.
        self._engine.costs["worker"] += self._check_time.take()
        self.has_news |= bool(metadata.loads or self._side._jumps.loads or has_claim_work)
        return self.loads.begin_step(begins, seconds)

    def count_step(self) -> None:
        self._side._timer.end_step(time.monotonic())
        self._side._timer.begin_step((), time.monotonic())

    def _prefetch(self, question: Any, answer: Any, begin: int) -> threading.Event:
        """The node promotes what the simulated links have read by the deadline or by the load."""
        has_ended = threading.Event()
        host = self._hardware.host
        events = self._hardware.events
        name = question.hashes[-1]
        self._end_prefetch(name)
        blocks = range(begin // BLOCK_TOKENS, answer.hit_tokens // BLOCK_TOKENS)
        on_disk = [block for block in blocks if answer.on_disk[block]]

        def end() -> None:
            if self._prefetches.get(name) is not end:
                return
            del self._prefetches[name]
            unread = round(read.cancel() / size * len(on_disk))
            tokens = on_disk[-unread] * BLOCK_TOKENS if unread else answer.hit_tokens
            if tokens > begin:
                self._clock.publish()
                part = replace(answer, hit_tokens=tokens)
                self._real_prefetch(question, part, begin)
                self._clock.settle()
            has_ended.set()
            self._note_news()

        size = host.hit_bytes(len(on_disk) * BLOCK_TOKENS)
        in_bucket = sum(answer.tiers[block] == lookup._ONLY_SHARED for block in on_disk)
        of_bucket = size * in_bucket / max(1, len(on_disk))
        holder = self._links.get(answer.holder, self._own)
        sizes = {holder.drive: size - of_bucket}
        if in_bucket:
            sizes |= {holder.bucket: of_bucket, holder.receiving: of_bucket}
        read = Transfer(sizes, end)
        self._prefetches[name] = end
        events.at(events.now + prefetch._DEADLINE_SECONDS, end)
        return has_ended

    def _end_prefetch(self, name: bytes) -> None:
        if name in self._prefetches:
            self._prefetches[name]()


class TerraceCache(Cache):
    is_lru = False

    def __init__(
        self,
        hardware: Hardware,
        options: dict[str, Any],
        node_options: Sequence[str],
        *,
        has_one_node: bool,
    ) -> None:
        """The options are those that differ from the defaults. `has_one_node`: all replicas share
        one host, as data-parallel ranks do."""
        super().__init__(hardware)
        self._has_one_node = has_one_node
        self._options = options if hardware.host.is_detailed else _CONNECTOR_OPTIONS | options
        self._connectors: list[_Connector] = []
        # One worker with tiny blocks stands for all ranks.
        byte_share = hardware.host.gpus / hardware.host.scale
        adapter_options._BYTES_PER_SECOND *= byte_share
        worker_loads._PROGRESS_BYTES *= byte_share
        with contextlib.ExitStack() as stack:
            of_nodes = hardware.as_one_host(0) if has_one_node else hardware
            self._cluster = stack.enter_context(Cluster(of_nodes))
            self._cluster.start(node_options)
            self.push(stack.pop_all())

    def start_engine(self, host: int) -> tuple[Any, CacheHooks]:
        """The engine ends with the process, because its shutdown would wait for the clock."""
        clock = self._cluster.clock
        clock.enter_host(0 if self._has_one_node else host)
        hosts = self._hardware.cluster_of(host)
        hardware = self._hardware.as_one_cluster(hosts)
        nodes = self._cluster.nodes[hosts]
        host -= hosts.start
        if self._has_one_node:
            hardware = hardware.as_one_host(host)
            host = 0
        engine = start_engine(self._hardware.host, rig.terrace(nodes, **self._options))
        endpoints = [node.endpoint for node in nodes]
        self._connectors.append(_Connector(hardware, clock, engine, host, endpoints))
        return engine, self._connectors[-1]

    def counters(self) -> collections.Counter[str]:
        counters = self._cluster.counters()
        for tier in SIMULATED_TIERS:
            size = sum(each.loads.bytes_from(tier) for each in self._connectors)
            counters[f"blocks_from_{tier}"] = size // self._hardware.host.block_bytes
        return counters

    def freeze(self, host: int) -> None:
        self._cluster.freeze(host)

    def retire_first_cluster(self) -> None:
        self._cluster.retire_first_cluster()
