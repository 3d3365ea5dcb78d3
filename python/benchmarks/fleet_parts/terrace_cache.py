"""Terrace with a real node on each host, and the real connector in each engine."""

from __future__ import annotations

import functools
import tempfile
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import terrace
from model_free import engine as rig
from support.metrics import scrape
from support.waiting import until
from terrace.engines import options as adapter_options
from terrace.engines.vllm_connector.scheduler import prefetch
from terrace.engines.vllm_connector.worker import loads as worker_loads
from terrace.local_node import LocalNode

from fleet_parts.caches import Cache, Hardware
from fleet_parts.events import Callback, Process
from fleet_parts.hosts import BLOCK_TOKENS
from fleet_parts.links import Transfer
from fleet_parts.replica import CacheHooks, start_engine
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_loads import SimulatedLoads
from fleet_parts.terrace_rates import Rates

_CAPACITY_TOLERANCE = 0.03
_WRITE_PERIOD_SECONDS = 10  # between two looks at what the nodes have written
# These only save the benchmark's own time and memory.
_CONNECTOR_OPTIONS = {"head_groups": 1, "load_ring_mib": 8}
_NODE_OPTIONS = ("--io-threads", "1", "--scrub-period-s", "0")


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
        worker_client = engine.workers[0].connector._worker._caches.client
        until(lambda: side._service.groups, "the scheduler has opened its namespaces")
        for client in side._client, worker_client:
            _check_connections(client, endpoints[host])
        hosts = {node.id: endpoints.index(node.endpoint) for node in side._client.nodes()}
        self._links = {node: hardware.links[number] for node, number in hosts.items()}
        self._rates = Rates(endpoints)
        self._loads = SimulatedLoads(
            hardware,
            clock,
            worker_client,
            host=host,
            hosts=hosts,
            rates=self._rates,
            on_end=self._note_news,
        )
        self._prefetches: dict[bytes, Callback] = {}  # what ends each, by its prompt's last hash
        self._has_waiting = False
        self._real_prefetch = side._service.prefetch
        side._service.prefetch = self._prefetch
        side._service.wait = lambda holds, _seconds: clock.settle() or holds()
        worker_client.rates = lambda: b""

    def _note_news(self) -> None:
        self.has_news = True

    def before_step(self, *, has_waiting: bool) -> None:
        self._has_waiting = has_waiting
        self._clock.publish()
        if has_waiting:
            rates = self._rates.text(self._hardware.host.scale, self._hardware.events.now)
            self._side._client.add_rates(rates)

    def after_planning(self, begins: float, seconds: float) -> float:
        metadata = self._engine.in_flight[-1].output.kv_connector_metadata
        for load in metadata.loads:
            request = self._engine.scheduler.requests[load.jump or load.request]
            self._end_prefetch(request.block_hashes[-1])
        for save in metadata.saves:
            home = self._links.get(int.from_bytes((save.place or b"")[:8], "little"), self._own)
            for link in self._own.route_to(home):
                link.add(None, len(save.blocks.ids) * self._hardware.host.block_bytes)
        if metadata.has_work or self._has_waiting:
            self._clock.settle()
        self.has_news |= bool(metadata.loads or self._side._jumps.loads)
        return self._loads.begin_step(begins, seconds)

    def count_step(self) -> None:
        self._side._timer.end_step(time.monotonic())
        self._side._timer.begin_step((), time.monotonic())

    def _prefetch(self, question: Any, answer: Any, begin: int) -> None:
        """The node promotes what the simulated drive has read by the deadline or by the load."""
        host = self._hardware.host
        events = self._hardware.events
        name = question.hashes[-1]
        self._end_prefetch(name)

        def end() -> None:
            if self._prefetches.get(name) is not end:
                return
            del self._prefetches[name]
            unread = round(read.cancel() / host.block_bytes) * BLOCK_TOKENS
            if answer.hit_tokens - unread > begin:
                self._clock.publish()
                part = replace(answer, hit_tokens=answer.hit_tokens - unread)
                self._real_prefetch(question, part, begin)
                self._clock.settle()

        size = host.hit_bytes(answer.sources(begin, answer.hit_tokens)["disk"])
        read = Transfer({self._links.get(answer.holder, self._own).drive: size}, end)
        self._prefetches[name] = end
        events.at(events.now + prefetch._DEADLINE_SECONDS, end)

    def _end_prefetch(self, name: bytes) -> None:
        if name in self._prefetches:
            self._prefetches[name]()


def _check_connections(client: terrace.Client, own_endpoint: str) -> None:
    until(lambda: all(node.up for node in client.nodes()), "the client reaches all nodes")
    local = [node.endpoint for node in client.nodes() if node.data_path == "shm"]
    if local != [own_endpoint]:
        raise RuntimeError(f"a client shares memory with {local}, but its node is {own_endpoint}")


class TerraceCache(Cache):
    def __init__(
        self, hardware: Hardware, options: dict[str, Any], node_options: Sequence[str]
    ) -> None:
        """The options are those that differ from the defaults."""
        super().__init__(hardware)
        self._options = _CONNECTOR_OPTIONS | options
        # One worker with tiny blocks stands for all ranks.
        byte_share = hardware.host.gpus / hardware.host.scale
        adapter_options._BYTES_PER_SECOND *= byte_share
        worker_loads._PROGRESS_BYTES *= byte_share
        folder = self.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm"))
        self._clock = SharedClock(folder)
        start_node = functools.partial(self._start_node, folder, node_options)
        self._nodes = list(map(start_node, range(len(hardware.links))))
        self._frozen: set[int] = set()
        self._written = [0] * len(self._nodes)  # blocks
        hardware.events.start(self._follow_writes())

    def _start_node(self, folder: str, options: Sequence[str], host: int) -> LocalNode:
        sizes = self._hardware.host
        tiers = {"dram": sizes.dram_mib << 20, "nvme": sizes.data_file_mib << 20}
        self._clock.enter_host(host)
        node = LocalNode(
            *("--node-id", f"node-{host}", "--data-directory", f"{folder}/{host}"),
            *(f"--{tier}-bytes={size >> 20}MiB" for tier, size in tiers.items()),
            *_NODE_OPTIONS,
            *options,
        )
        self.callback(node.kill)
        self._clock.processes.append(node.process.pid)
        metrics = scrape(node.metrics_port)
        for tier, size in tiers.items():
            capacity = metrics.value(f'terrace_storage_capacity_bytes{{tier="{tier}"}}')
            if abs(capacity / size - 1) > _CAPACITY_TOLERANCE:
                raise RuntimeError(f"a node has {capacity:.0f} bytes of {tier}, its peers {size}")
        return node

    def start_engine(self, host: int) -> tuple[Any, CacheHooks]:
        """The engine ends with the process, because its shutdown would wait for the clock."""
        self._clock.enter_host(host)
        engine = start_engine(self._hardware.host, rig.terrace(self._nodes, **self._options))
        endpoints = [node.endpoint for node in self._nodes]
        return engine, _Connector(self._hardware, self._clock, engine, host, endpoints)

    def _follow_writes(self) -> Process:
        while True:
            yield self._hardware.events.now + _WRITE_PERIOD_SECONDS
            self._clock.publish()
            self._charge_writes()

    def _charge_writes(self) -> None:
        for host, node in enumerate(self._nodes):
            if host not in self._frozen:
                written = int(scrape(node.metrics_port).total("terrace_storage_demotions_total"))
                size = (written - self._written[host]) * self._hardware.host.block_bytes
                self._hardware.links[host].drive.add(None, size)
                self._written[host] = written

    def written_blocks(self) -> int:
        self._charge_writes()
        return sum(self._written)

    def freeze(self, host: int) -> None:
        self._frozen.add(host)
        self._nodes[host].freeze()
