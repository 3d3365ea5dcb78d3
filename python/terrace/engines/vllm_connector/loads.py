"""A worker's loads of whole prefixes, from their start to the report of their end.

All methods run on the worker's thread. Only a load by layer waits for the nodes.
"""

from __future__ import annotations

import logging
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

import terrace
from terrace.engines.guard import Guard
from terrace.engines.options import Options
from terrace.engines.vllm_connector.group_cache import Transfer
from terrace.engines.vllm_connector.messages import Load
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.wording import Warnings
from terrace.engines.vllm_connector.worker_setup import WorkerCaches

log = logging.getLogger(f"vllm.{__name__}")

_LAYER_SECONDS = 60.0  # beyond the deadline, which the library keeps; only a device can take longer
_WAIT_SECONDS_MIN = 0.05  # a healthy node may need so long for any load


@dataclass(eq=False)
class Loading:
    """The tag of a load's operation."""

    load: Load
    ids: list[int]  # the blocks of this worker
    transfer: Transfer = field(default_factory=Transfer)
    begun: float = field(default_factory=time.monotonic)
    operation: terrace.Operation | None = None
    spoiled: bool = False  # the model has run a layer that was not there


class Loads:
    def __init__(self, options: Options, statistics: Statistics) -> None:
        """Gets no load before open()."""
        self._options, self._statistics = options, statistics
        self._guard, self._warnings = Guard(log, statistics.add_error), Warnings(log)
        self._waiting: deque[Loading] = deque()  # for an operation of the client
        self._running: list[Loading] = []  # by layer, in this step
        self._layers_awaited: set[str] = set()  # in this step
        self._bytes = 0  # in flight
        self._compute_seconds = 0.0  # of the loads in flight
        self.unawaited_layer = ""  # one that has run without waiting for its blocks
        # Of the loads that have ended since the last report:
        self.finished: set[str] = set()  # requests that wait for that
        self.failed: set[str] = set()
        self.late: set[str] = set()
        self.restart: set[str] = set()  # vLLM must compute them from the beginning
        self.bad_blocks: set[int] = set()

    def open(self, caches: WorkerCaches, late_layers: set[str]) -> None:
        """`late_layers` run only after end_step()."""
        self._caches, self._late_layers = caches, late_layers

    def add(self, load: Load) -> None:
        groups = self._caches.groups
        own = [blocks for blocks in load.blocks if blocks.group in groups]
        self._waiting.append(Loading(load, [i for blocks in own for i in blocks.ids]))

    def fail(self, load: Load) -> None:
        """Ends a load that has not begun."""
        ids = load.blocks[0].ids
        self._end(Loading(load, ids), ids)

    def submit(self, may_load: Callable[[Load], bool]) -> None:
        """Starts the loads that wait. If the client has too many operations, a later step does."""
        waiting, self._waiting = self._waiting, deque()
        for loading in waiting:
            if self._waiting and not loading.load.by_layer:
                self._waiting.append(loading)
                continue
            with self._guard:
                if loading.ids and may_load(loading.load) and self._start(loading):
                    continue
            self._end(loading, loading.ids)

    def _start(self, loading: Loading) -> bool:
        """False: the load has failed."""
        load, caches = loading.load, self._caches
        groups = caches.former_groups if load.former else caches.groups
        transfer = loading.transfer = Transfer.of_load(groups, load)
        # Loads share the link, so each may take as long as all of them.
        deadline = self._options.load_seconds(self._bytes + transfer.bytes)
        if load.compute_seconds:
            computing = self._compute_seconds + load.compute_seconds
            deadline = min(deadline, max(computing, _WAIT_SECONDS_MIN))
        try:
            loading.operation = caches.client.load_blocks(
                transfer.batches, stream=caches.stream(), by_layer=load.by_layer, deadline=deadline
            )
        except terrace.Error as error:
            if error.status is terrace.Status.RESOURCE_EXHAUSTED and not load.by_layer:
                self._waiting.append(loading)
                return True
            self._warnings.warn(str(error))
            return False
        loading.operation.tag = loading
        self._bytes += transfer.bytes
        self._compute_seconds += load.compute_seconds
        if load.by_layer:
            self._running.append(loading)
        return True

    def wait_for_layer(self, name: str) -> None:
        """Returns when the layer's blocks are there for all requests that run, or will not be."""
        if not self._running:
            return
        (cache,) = self._caches.groups.values()
        self._layers_awaited.add(name)
        if name not in cache.layout.plane_of:
            return
        for loading in self._running:
            if not loading.spoiled and loading.operation is not None:
                layouts = (
                    [cache.layout] if loading.load.former else [s.layout for s in cache.shards]
                )
                plane = max(layout.plane_of.get(name, 0) for layout in layouts)
                try:
                    loading.operation.wait_layer(
                        plane, self._options.load_deadline + _LAYER_SECONDS
                    )
                except terrace.Error:
                    loading.spoiled = True

    def wait_for_all_layers(self) -> None:
        for cache in self._caches.groups.values() if self._running else ():
            for name in cache.layout.plane_of:
                self.wait_for_layer(name)

    def end_step(self) -> None:
        """After the model has run: ends the loads by layer."""
        running, self._running = self._running, []
        awaited, self._layers_awaited = self._layers_awaited, set()
        for loading in running:
            (cache,) = self._caches.groups.values()
            if skipped := cache.layout.plane_of.keys() - awaited - self._late_layers:
                self.unawaited_layer, loading.spoiled = min(skipped), True
            assert loading.operation is not None
            self.loaded(loading, loading.operation.wait())

    def loaded(self, loading: Loading, result: terrace.Result) -> None:
        self._bytes -= loading.transfer.bytes
        self._compute_seconds -= loading.load.compute_seconds
        self._statistics.add("bytes_loaded", result.bytes)
        codes = loading.transfer.codes(result)
        # In a block's code, another shard's error can hide the deadline.
        if terrace.Status.DEADLINE_EXCEEDED in (result.status, *result.codes):
            self.late.add(loading.load.request)
        bad = [block for block, code in zip(loading.ids, codes, strict=True) if code]
        if bad:
            self._warnings.warn(result.message)
        # vLLM discards a request's step only if one of its blocks is bad.
        self._end(loading, bad or (loading.ids[:1] if loading.spoiled else []))

    def _end(self, loading: Loading, bad: list[int]) -> None:
        load = loading.load
        self._statistics.add("load_seconds", time.monotonic() - loading.begun)
        self._statistics.add("blocks_loaded", len(loading.ids) - len(bad))
        self._statistics.add("blocks_load_failed", len(bad))
        if not load.by_layer:
            self.finished.add(load.request)
        if not bad:
            return
        self.failed.add(load.request)
        if load.keeps_prefix:
            self.bad_blocks.update(bad)
        else:
            self.restart.add(load.request)

    def take_bad_blocks(self) -> set[int]:
        """Blocks that did not arrive. vLLM computes their requests from the first of them on."""
        bad, self.bad_blocks = self.bad_blocks, set()
        return bad
