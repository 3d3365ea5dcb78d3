"""The caches of a fleet of SGLang replicas: none, SGLang's own, and Terrace's adapters."""

from __future__ import annotations

import collections
import contextlib
import functools
import json
import tempfile
from collections.abc import Sequence
from typing import Any

from sglang_engine import HICACHE, linker

from fleet_parts import caches
from fleet_parts.caches import Cache, Hardware
from fleet_parts.hosts import BLOCK_TOKENS, TINY_BLOCK_BYTES, Host
from fleet_parts.sglang_backend import SimulatedBackend
from fleet_parts.sglang_files import SimulatedFiles
from fleet_parts.sglang_host_cache import HostLoads
from fleet_parts.sglang_linker import SimulatedLinker
from fleet_parts.sglang_replica import Attach, SglangHooks, SglangReplica
from fleet_parts.shared_clock import SharedClock
from fleet_parts.terrace_cluster import Cluster

# A run then is one object of the nodes' sizes. The rings only save the benchmark's own memory.
_LINKER_OPTIONS = {"run_tokens": BLOCK_TOKENS, "load_ring_mib": 8}


def _backend(endpoints: str) -> dict[str, Any]:
    """SGLang's options, as in the manual."""
    return {
        "enable_hierarchical_cache": True,
        "hicache_host_memory_mode": "buffer_only",
        "hicache_storage_backend": "dynamic",
        "hicache_storage_backend_extra_config": json.dumps(HICACHE | {"endpoints": endpoints}),
    }


def _host_cache(host: Host, write_policy: str) -> dict[str, Any]:
    """SGLang's options for a host cache in the DRAM that a node would have."""
    return {
        "enable_hierarchical_cache": True,
        "hicache_ratio": host.dram_blocks * host.block_bytes / host.cache_bytes,
        "hicache_write_policy": write_policy,
    }


class SglangCache(Cache):
    """SGLang alone, or with its host cache."""

    def __init__(self, hardware: Hardware, name: str, page_tokens: int) -> None:
        super().__init__(hardware)
        self._name = name
        self._page_tokens = page_tokens

    def start_replica(self, host: int) -> SglangReplica:
        sizes = self._hardware.host
        if self._name == caches.NONE:
            return self._start({}, lambda *_: SglangHooks())
        options = _host_cache(sizes, caches.WRITE_POLICIES[self._name])
        return self._start(options, functools.partial(HostLoads, sizes))

    def _start(self, options: dict[str, Any], attach: Attach) -> SglangReplica:
        replica = SglangReplica(self._hardware, options | {"page_size": self._page_tokens}, attach)
        self.callback(replica.process.kill)
        return replica


class SglangWithFiles(SglangCache):
    """SGLang's backend `file`, with the host's DRAM as its buffer. With a host cache in that DRAM,
    a busy SGLang computes many prompts that the files hold."""

    def __init__(self, hardware: Hardware, name: str, page_tokens: int) -> None:
        super().__init__(hardware, name, page_tokens)
        self._folder = self.enter_context(tempfile.TemporaryDirectory())
        self._clock = SharedClock(self._folder)

    def start_replica(self, host: int) -> SglangReplica:
        sizes = self._hardware.host
        is_shared = self._name == caches.SHARED_DRIVES
        holders = range(len(self._hardware.links)) if is_shared else [host]
        # A replica counts only the files that it has used, so shared drives can hold more.
        files = {
            "file_storage_path": f"{self._folder}/{holders[0]}",
            "max_size": len(holders) * sizes.drive_blocks * TINY_BLOCK_BYTES,
        }
        options = _host_cache(sizes, "write_through") | {
            "hicache_host_memory_mode": "buffer_only",
            "hicache_storage_backend": "file",
            "hicache_storage_backend_extra_config": json.dumps(files),
        }
        attach = functools.partial(SimulatedFiles, self._hardware, self._clock, host, holders)
        return self._start(options, attach)


class SglangOverTerrace(SglangCache):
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
        hosts = self._hardware.cluster_of(host)
        hardware = self._hardware.as_one_cluster(hosts)
        endpoints = [node.endpoint for node in self._cluster.nodes[hosts]]
        if self._name == caches.BACKEND:
            options = _backend(",".join(endpoints))
            hooks = SimulatedBackend
        else:
            options = linker(",".join(endpoints), **_LINKER_OPTIONS, **caches.OF_LINKER[self._name])
            hooks = SimulatedLinker
        attach = functools.partial(hooks, hardware, clock, host - hosts.start, endpoints)
        replica = self._start(options, attach)
        clock.processes.append(replica.process.pid)
        return replica

    def counters(self) -> collections.Counter[str]:
        return self._cluster.counters()

    def freeze(self, host: int) -> None:
        self._cluster.freeze(host)

    def retire_first_cluster(self) -> None:
        self._cluster.retire_first_cluster()
