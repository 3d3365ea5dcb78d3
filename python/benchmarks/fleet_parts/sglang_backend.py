"""Puts the simulated links between the HiCache backend and the nodes.

SGLang's threads call the backend. Their work takes no simulated time. After each real load, its
thread waits until the simulated links have moved the bytes.
"""

from __future__ import annotations

import collections
import functools
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import terrace
from sglang_scheduler import Scheduler
from terrace.engines.core import options as adapter_options
from terrace.engines.core.late_nodes import holder_of

from fleet_parts.caches import Hardware
from fleet_parts.links import HostLinks, Link, Transfer
from fleet_parts.save_in_parts import home_of
from fleet_parts.sglang_host_cache import HostLoads
from fleet_parts.sglang_replica import Timeline
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_cluster import reach_nodes


class SimulatedBackend(HostLoads):
    """In a replica's process."""

    def __init__(  # noqa: PLR0917 (the last two are those of Attach)
        self,
        hardware: Hardware,
        clock: SharedClock,
        host: int,
        endpoints: Sequence[str],
        engine: Scheduler,
        timeline: Timeline,
    ) -> None:
        super().__init__(hardware.host, engine, timeline)
        self._clock = clock
        self._cache = engine.cache
        self._own = hardware.links[host]
        self._backend = backend = self._controller.storage_backend
        client = backend._store.client
        clock.watch_from_child()
        hosts = reach_nodes(client, endpoints, host)
        self._links = {node: hardware.links[number] for node, number in hosts.items()}
        adapter_options._BYTES_PER_SECOND /= hardware.host.scale
        self._fetches: list[terrace.Operation] = []  # of the one thread that loads
        # What the threads have moved, and the event that one waits for.
        self._moved = collections.deque[tuple[Mapping[Link, float], threading.Event | None]]()
        self._counters = collections.Counter[str]()
        _wrap(backend, "_find", self._find)
        _wrap(backend, "_load", self._load)
        _wrap(backend._store.namespace, "fetch", self._fetch)
        _wrap(backend._store.namespace, "put", self._put)

    def _find(self, find: Callable[..., Any], *given: Any, **options: Any) -> Any:
        batch = find(*given, **options)
        self._backend._request().lookup = batch.lookup
        self._counters["lookups"] += 1
        return batch

    def _fetch(self, fetch: Callable[..., Any], *given: Any, **options: Any) -> Any:
        self._fetches.append(fetch(*given, **options))
        return self._fetches[-1]

    def _load(self, load: Callable[..., Any], pool: str, keys: list[str], *more: Any) -> Any:
        batch = load(pool, keys, *more)
        self._counters["blocks_loaded"] += sum(batch.wait())
        lookup = self._backend._request().lookup
        holder = self._links.get(holder_of(lookup and lookup.wait().place), self._own)
        sizes = collections.Counter[Link]()
        while self._fetches:
            sizes += self._route(holder, self._fetches.pop().wait().tier_bytes)
        if sizes:
            has_arrived = threading.Event()
            self._moved.append((sizes, has_arrived))
            has_arrived.wait()
        return batch

    def _route(self, holder: HostLinks, tiers: Mapping[str, int]) -> collections.Counter[Link]:
        """A copy within the host's DRAM takes no time."""
        scale = self._host.scale
        sizes = dict.fromkeys(holder.route_to(self._own), scale * sum(tiers.values()))
        sizes |= {holder.drive: scale * tiers["nvme"], holder.bucket: scale * tiers["shared"]}
        return collections.Counter(sizes)

    def _put(self, put: Callable[..., Any], keys: bytes, pages: Any, **options: Any) -> Any:
        home = self._links.get(home_of(options["place"]), self._own)
        size = len(pages) * self._host.block_bytes
        self._moved.append((dict.fromkeys(self._own.route_to(home), size), None))
        self._counters["blocks_saved"] += len(pages)
        return put(keys, pages, **options)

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


def _wrap(owner: object, name: str, wrapper: Callable[..., Any]) -> None:
    """The wrapper gets the method as its first argument."""
    setattr(owner, name, functools.partial(wrapper, getattr(owner, name)))
