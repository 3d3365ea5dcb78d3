"""One run: a fleet with one cache serves its users."""

from __future__ import annotations

import collections
import gc
import pathlib
import time
from collections.abc import Sequence
from dataclasses import dataclass

from fleet_parts import caches
from fleet_parts.events import Events
from fleet_parts.figures import Figures, figures_of
from fleet_parts.hosts import HOSTS
from fleet_parts.links import HostLinks
from fleet_parts.replica import Replica
from fleet_parts.routers import Router
from fleet_parts.sessions import read_sessions
from fleet_parts.users import Users

# They meet the first host when the measurement begins.
EVENTS = ("none", "restart", "new-replica", "slow-drive", "frozen-node")
_WARM_SECONDS = 150  # between the users' start and the measurement
_RESTART_SECONDS = 180
_SLOW_DRIVE_FACTOR = 20


@dataclass(frozen=True)
class Case:
    trace: pathlib.Path
    model: str
    router: str
    event: str
    replicas: int
    users: int  # for each replica
    seconds: float  # of the measurement
    fill: float  # the share of the drives that ended sessions have filled before
    node_options: Sequence[str] = ()


def _open_cache(name: str, hardware: caches.Hardware, case: Case) -> caches.Cache:
    """The imports need vLLM."""
    from serving_parts import unlimited

    from fleet_parts.terrace_cache import TerraceCache
    from fleet_parts.vllm_caches import VllmCache

    if name in (caches.TERRACE, caches.ALWAYS_LOAD):
        options = {"always_load": True} if name == caches.ALWAYS_LOAD else {}
        return TerraceCache(hardware, options, case.node_options)
    if name in caches.OF_VLLM:
        return VllmCache(hardware, name)
    return caches.Cache(hardware, unlimited.TRANSFER if name == caches.UNLIMITED else None)


def run(case: Case, cache_name: str, seed: int) -> Figures:
    """Call it in a process of its own, whose time.monotonic() it replaces."""
    events = Events()
    host = HOSTS[case.model]
    links = [HostLinks(events, host) for _ in range(case.replicas)]
    epoch: float | None = None
    real_clock = time.monotonic
    time.monotonic = lambda: real_clock() if epoch is None else epoch + events.now
    with _open_cache(cache_name, caches.Hardware(events, host, links), case) as cache:
        # The engine that follows a restart starts now, and stays idle until then.
        numbers = [*range(case.replicas), *([0] if case.event == "restart" else [])]
        replicas = [Replica(events, host, *cache.start_engine(number)) for number in numbers]
        first = 1 if case.event == "new-replica" else 0
        router = Router(case.router, replicas[first : case.replicas])
        epoch = real_clock()
        gc.freeze()
        users = Users(events, router)
        old_blocks = int(case.fill * host.drive_blocks * len(router.replicas))
        users.start(read_sessions(case.trace), case.users * case.replicas, old_blocks, seed)
        events.run_for(_WARM_SECONDS)

        began = events.now
        counted_before = _counters(replicas, cache)
        if case.event == "restart":
            del router.replicas[0]
            events.at(began + _RESTART_SECONDS, lambda: router.replicas.append(replicas[-1]))
        elif case.event == "new-replica":
            router.replicas.append(replicas[0])
        elif case.event == "slow-drive":
            links[0].drive.slow_down(_SLOW_DRIVE_FACTOR)
        elif case.event == "frozen-node":
            cache.freeze(0)
        events.run_for(case.seconds)
        counted = _counters(replicas, cache)
    if counted["unexpected_errors"]:
        raise RuntimeError(f"the connector has had unexpected errors: {counted}")
    counted -= counted_before
    return figures_of(users.requests, began, events.now, host.gpus * case.replicas, counted)


def _counters(replicas: Sequence[Replica], cache: caches.Cache) -> collections.Counter[str]:
    written = collections.Counter(blocks_written=cache.written_blocks())
    return sum((each.counters for each in replicas), written)
