"""One run: a fleet with one cache serves its users."""

from __future__ import annotations

import collections
import gc
from collections.abc import Sequence

import bench_report

from fleet_parts import caches
from fleet_parts.case import REPLACE, RESTARTS, SGLANG, Case
from fleet_parts.events import Events
from fleet_parts.figures import Figures, figures_of
from fleet_parts.hosts import BLOCK_TOKENS
from fleet_parts.links import HostLinks
from fleet_parts.python_clock import PythonClock
from fleet_parts.replica import Replica
from fleet_parts.routers import Router
from fleet_parts.traffic import fill_drives, start_traffic, traffic_demand
from fleet_parts.users import Users

_RESTART_SECONDS = 180
_SLOW_DRIVE_FACTOR = 20


def _open_sglang_cache(name: str, hardware: caches.Hardware, case: Case) -> caches.Cache:
    """The imports need SGLang."""
    from fleet_parts.sglang_caches import SglangCache, SglangOverTerrace, SglangWithFiles

    if name in caches.WITH_FILES:  # a file for each small page would only cost real time
        return SglangWithFiles(hardware, name, BLOCK_TOKENS)
    # A node would give a tiny page that is in no run as much room as a whole block.
    has_runs = name != caches.BACKEND and not hardware.host.windows
    page_tokens = case.page_tokens if has_runs else BLOCK_TOKENS
    if name in (*caches.OF_LINKER, caches.BACKEND):
        return SglangOverTerrace(hardware, name, page_tokens, case.node_options)
    return SglangCache(hardware, name, page_tokens)


def _open_vllm_cache(name: str, hardware: caches.Hardware, case: Case) -> caches.Cache:
    """The imports need vLLM."""
    from fleet_parts import unlimited
    from fleet_parts.terrace_cache import TerraceCache
    from fleet_parts.vllm_caches import VllmCache

    if name in caches.OF_TERRACE:
        options = caches.OF_TERRACE[name]
        has_one_node = name == caches.ONE_NODE
        return TerraceCache(hardware, options, case.node_options, has_one_node=has_one_node)
    if name in caches.OF_VLLM:
        return VllmCache(hardware, name)
    return caches.Cache(hardware, unlimited.TRANSFER if name == caches.UNLIMITED else None)


def run(case: Case, cache_name: str, seed: int, clock: PythonClock) -> Figures:
    """Call it in a process of its own. Raises Unmeasurable."""
    events = Events()
    host = case.host
    links = [HostLinks(events, host) for _ in range(case.clusters * case.replicas)]
    has_bucket = case.has_bucket and cache_name != caches.NO_BUCKET
    hardware = caches.Hardware(events, host, links, has_bucket, case.clusters)
    open_cache = _open_sglang_cache if case.engine == SGLANG else _open_vllm_cache
    with open_cache(cache_name, hardware, case) as cache:
        # The engine that follows a restart starts now, and stays idle until then.
        numbers = [*range(len(links)), *([0] if case.event in RESTARTS else [])]
        replicas = [cache.start_replica(number) for number in numbers]
        router = Router(case.router, replicas[case.first_replica : case.replicas])
        clock.follow(events)
        gc.freeze()
        if not cache.is_lru:
            fill_drives(case, Users(events, Router(case.router, router.replicas)))
        users = Users(events, router)
        usual_warm_seconds = start_traffic(case, users, seed)
        events.run_for(case.warm_seconds or usual_warm_seconds)

        began = events.now
        counted_before = _counters(replicas, cache)
        if case.event == "restart":
            replicas[0].stop()
        if case.event in RESTARTS:
            del router.replicas[0]
            events.at(began + _RESTART_SECONDS, lambda: router.replicas.append(replicas[-1]))
        elif case.event == "new-replica":
            router.replicas.append(replicas[0])
        elif case.event == "slow-drive":
            links[0].drive.slow_down(_SLOW_DRIVE_FACTOR)
        elif case.event == "frozen-node":
            cache.freeze(0)
        elif case.event == REPLACE:
            for replica in router.replicas:
                replica.stop()
            router.replicas = replicas[case.replicas :]
            cache.retire_first_cluster()
        events.run_for(case.seconds)
        counted = _counters(replicas, cache)
    if counted["unexpected_errors"]:
        raise bench_report.Unmeasurable(f"the cache has had unexpected errors: {counted}")
    counted -= counted_before
    gpus = host.gpus * case.replicas
    demand = traffic_demand(case.traffic, host)
    return figures_of(users.requests, began, events.now, gpus=gpus, demand=demand, counters=counted)


def _counters(replicas: Sequence[Replica], cache: caches.Cache) -> collections.Counter[str]:
    return sum((each.counters for each in replicas), cache.counters())
