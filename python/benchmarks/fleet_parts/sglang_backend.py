"""Puts the simulated links between the HiCache backend and the nodes."""

from __future__ import annotations

import collections
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import terrace
from sglang_scheduler import Scheduler
from terrace.engines.core import options as adapter_options
from terrace.engines.core.late_nodes import holder_of

from fleet_parts.caches import Hardware
from fleet_parts.links import HostLinks, Link
from fleet_parts.save_in_parts import home_of
from fleet_parts.sglang_replica import Timeline
from fleet_parts.sglang_storage import StorageThreads, wrap
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_cluster import reach_nodes


class SimulatedBackend(StorageThreads):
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
        super().__init__(hardware.host, clock, engine, timeline)
        self._own = hardware.links[host]
        backend = self._backend
        hosts = reach_nodes(backend._store.client, endpoints, host)
        self._links = {node: hardware.links[number] for node, number in hosts.items()}
        adapter_options._BYTES_PER_SECOND /= hardware.host.scale
        self._fetches: list[terrace.Operation] = []  # of the one thread that loads
        wrap(backend, "_find", self._find)
        wrap(backend, "_load", self._load)
        wrap(backend._store.namespace, "fetch", self._fetch)
        wrap(backend._store.namespace, "put", self._put)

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
        self._await_read(sizes)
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
        self._start_write(dict.fromkeys(self._own.route_to(home), size))
        self._counters["blocks_saved"] += len(pages)
        return put(keys, pages, **options)
