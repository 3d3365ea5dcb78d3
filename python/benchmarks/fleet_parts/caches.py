"""What a run needs of a cache."""

from __future__ import annotations

import collections
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from fleet_parts.events import Events
from fleet_parts.hosts import Host
from fleet_parts.links import HostLinks
from fleet_parts.replica import CacheHooks, Replica, start_engine

TERRACE = "terrace"
ALWAYS_LOAD = "always-load"
NO_CLAIMS = "no-claims"
ONE_NODE = "one-node"
NO_BUCKET = "no-bucket"  # Terrace without the bucket of its case
NONE = "none"
UNLIMITED = "unlimited"
DRAM = "dram"
LAZY_DRAM = "lazy-dram"
OWN_DRIVES = "own-drives"
SHARED_DRIVES = "shared-drives"
WITH_FILES = (OWN_DRIVES, SHARED_DRIVES)  # of either engine
OF_VLLM = (DRAM, LAZY_DRAM, *WITH_FILES)
# With the connector's options.
OF_TERRACE: dict[str, dict[str, Any]] = {
    TERRACE: {},
    ALWAYS_LOAD: {"always_load": True},
    NO_CLAIMS: {"claims": False},
    ONE_NODE: {},
    NO_BUCKET: {},
}
BY_LAYER = "by-layer"
# With the linker's options.
OF_LINKER: dict[str, dict[str, Any]] = {
    TERRACE: {},
    ALWAYS_LOAD: {"always_load": True},
    BY_LAYER: {"layerwise": True},
    NO_CLAIMS: {"claims": False},
    NO_BUCKET: {},
}
BACKEND = "backend"  # Terrace below SGLang's HiCache
# Of SGLang's host cache.
WRITE_POLICIES = {
    "write-back": "write_back",
    "write-through": "write_through",
    "selective": "write_through_selective",
}
OF_SGLANG = (*WRITE_POLICIES, *WITH_FILES)
OF_ENGINES = {
    "vllm": (TERRACE, ALWAYS_LOAD, NONE, *OF_VLLM, UNLIMITED, NO_CLAIMS, ONE_NODE, NO_BUCKET),
    "sglang": (*OF_LINKER, BACKEND, NONE, *OF_SGLANG),
}
NAMES = tuple(dict.fromkeys(name for names in OF_ENGINES.values() for name in names))


@dataclass(frozen=True)
class Hardware:
    events: Events
    host: Host  # all are alike
    links: Sequence[HostLinks]  # by host
    has_bucket: bool
    clusters: int = 1  # the hosts form so many of the same size

    @property
    def cluster_size(self) -> int:
        return len(self.links) // self.clusters

    def cluster_of(self, host: int) -> slice:
        """The hosts of this host's cluster."""
        first = host - host % self.cluster_size
        return slice(first, first + self.cluster_size)

    def as_one_cluster(self, hosts: slice) -> Hardware:
        return replace(self, links=self.links[hosts], clusters=1)

    def as_one_host(self, replica: int) -> Hardware:
        """That has the DRAM of all hosts, and the PCIe of this replica."""
        host = replace(self.host, dram_mib=self.host.dram_mib * len(self.links))
        return replace(self, host=host, links=[self.links[replica]])


class Cache(contextlib.ExitStack):
    """Of a whole fleet. This base moves no bytes: it is no cache, or the unlimited one."""

    is_lru = True  # old prompts that never return then equal free room, so a run leaves them out

    def __init__(self, hardware: Hardware, transfer: dict[str, Any] | None = None) -> None:
        super().__init__()
        self._hardware = hardware
        self._transfer = transfer

    def start_replica(self, host: int) -> Any:
        """Before the simulated time begins."""
        return Replica(self._hardware.events, self._hardware.host, *self.start_engine(host))

    def start_engine(self, host: int) -> tuple[Any, CacheHooks]:
        """Of vLLM."""
        return start_engine(self._hardware.host, self._transfer), CacheHooks()

    def counters(self) -> collections.Counter[str]:
        """Beside those of its connectors, such as "blocks_written" to all drives."""
        return collections.Counter()

    def freeze(self, host: int) -> None:
        """Stops the cache's own process on that host, if it has one."""

    def retire_first_cluster(self) -> None:
        """Drains and stops the cache's own processes on those hosts, if it has some."""
