"""A worker's loads of whole prefixes, from their start to the report of their end.

All methods run on the worker's thread. Only a load by layer waits for the nodes.
"""

from __future__ import annotations

import logging
import math
import time
from array import array
from collections import deque
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field

import terrace
from terrace.engines.core.guard import Guard
from terrace.engines.core.load_rule import WAIT_SECONDS_MIN
from terrace.engines.core.options import Options, transfer_seconds
from terrace.engines.vllm.connector.extra_pass.jobs import Job
from terrace.engines.vllm.connector.metadata import Load, LoadResults
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.wording import Warnings
from terrace.engines.vllm.connector.worker.setup import WorkerCaches
from terrace.engines.vllm.connector.worker.weight_check import WeightCheck

log = logging.getLogger(f"vllm.{__name__}")

_LAYER_SECONDS = 60.0  # beyond the deadline, which the library keeps; only a device can take longer
_PIECE_SECONDS = 60.0  # beyond the deadline; the scheduler cancels a piece that comes too late
_PROGRESS_BYTES = 256 << 20  # the library may see no progress until so many have arrived


@dataclass(eq=False)
class Loading:
    """The tag of a load's operation."""

    load: Load
    ids: Sequence[int]  # the blocks of this worker
    weights_are_same: Future[bool] | None = None  # as those of its keys
    step: int = 0  # that has brought it
    bytes: int = 0
    begun: float = field(default_factory=time.monotonic)
    operation: terrace.Operation | None = None
    spoiled: bool = False  # the model has run a layer that was not there
    is_cancelled: bool = False  # by the scheduler


class Loads:
    def __init__(
        self, options: Options, statistics: Statistics, is_delayed: Callable[[int], bool]
    ) -> None:
        """Gets no load before open(). The loads of a step neither begin nor fail while
        is_delayed(step), because a save still reads their blocks."""
        self._is_delayed = is_delayed
        self._options, self._statistics = options, statistics
        self._guard, self._warnings = Guard(log, statistics.add_error), Warnings(log)
        self._waiting: deque[Loading] = deque()  # for an operation of the client, or for a save
        self._in_flight: set[Loading] = set()
        self._running: list[Loading] = []  # by layer, in this step
        self._layers_awaited: set[str] = set()  # in this step
        self._bytes = 0  # in flight
        self._patience = 0.0  # of the loads in flight
        self._last: Loading | None = None  # that has begun
        self.seem_slow = False  # the last one that has ended was a piece, or has failed
        self.unawaited_layer = ""  # one that has run without waiting for its blocks
        self.unseen_layers: set[str] = set()  # that have never called wait_for_layer()
        # By request, until both its load and its job have ended: whether the load has succeeded.
        self._before_jobs: dict[str, Future[bool]] = {}
        self._half_ended: set[str] = set()  # those of them of which one has ended
        # Of the loads that have ended since the last report:
        self.finished: set[str] = set()  # requests that wait for that, and pieces of jumps
        self._results: LoadResults | None = None
        self.restart: set[str] = set()  # vLLM must compute them from the beginning
        self.bad_blocks: set[int] = set()

    def open(self, caches: WorkerCaches, late_layers: set[str], check: WeightCheck) -> None:
        """`late_layers` run only after end_step()."""
        self._caches, self._late_layers = caches, late_layers
        self._check = check
        self.unseen_layers = {name for c in caches.groups.values() for name in c.layout.plane_of}

    def add(self, load: Load, step: int) -> None:
        """The load runs beside the newest check of the weights. Its end waits for the result."""
        own = (blocks.ids for blocks in load.blocks if blocks.group in self._caches.groups)
        self._waiting.append(Loading(load, sum(own, array("I")), self._check.newest, step))

    def precede_job(self, request: str) -> Future[bool]:
        """Before add(), if a job fills the blocks behind those of the request's load. vLLM then
        learns of one end. Returns whether the load has succeeded."""
        self._before_jobs[request] = Future()
        return self._before_jobs[request]

    def _finish(self, request: str) -> None:
        if request in self._before_jobs and request not in self._half_ended:
            self._half_ended.add(request)
            return
        self._before_jobs.pop(request, None)
        self._half_ended.discard(request)
        self.finished.add(request)

    def fail(self, load: Load) -> None:
        """Ends a load that has not begun."""
        ids = load.blocks[0].ids
        self._end(Loading(load, ids), ids)

    def submit(self, may_load: Callable[[Load], bool]) -> None:
        """Starts the loads that wait. If the client has too many operations, a later call does."""
        if not self._waiting:
            return
        waiting, self._waiting = self._waiting, deque()
        # Once for each step, so that the pieces of a jump keep their order.
        delayed_steps = set(filter(self._is_delayed, {each.step for each in waiting}))
        delayed = []
        for loading in waiting:
            if loading.step in delayed_steps and not loading.load.by_layer:
                delayed.append(loading)
                continue
            if self._waiting and not loading.load.by_layer:
                self._waiting.append(loading)
                continue
            with self._guard:
                is_due = loading.ids and not loading.is_cancelled
                if is_due and may_load(loading.load) and self._start(loading):
                    continue
            self._end(loading, loading.ids)
        self._waiting += delayed

    def _start(self, loading: Loading) -> bool:
        """False: the load has failed."""
        load, caches = loading.load, self._caches
        groups = caches.legacy_groups if load.legacy else caches.groups
        # The groups of other pipeline stages are left out.
        own = [(groups[blocks.group], blocks) for blocks in load.blocks if blocks.group in groups]
        batches = [cache.batch_to_load(load, blocks) for cache, blocks in own]
        loading.bytes = sum(cache.block_bytes * len(blocks.ids) for cache, blocks in own)
        deadline = self._deadline(loading)
        last = self._last
        behind = last.operation if last and load.jump and last.load.jump == load.jump else None
        try:
            loading.operation = caches.client.load_named(
                batches, stream=caches.stream(), by_layer=load.by_layer,
                deadline=deadline + _PIECE_SECONDS * bool(load.jump), behind=behind,
                bytes_per_second_min=self._slowest_rate(loading),
            )  # fmt: skip
        except terrace.Error as error:
            if error.status is terrace.Status.RESOURCE_EXHAUSTED and not load.by_layer:
                self._waiting.append(loading)
                return True
            self._warnings.warn(str(error))
            return False
        loading.operation.tag = self._last = loading
        self._in_flight.add(loading)
        self._bytes += loading.bytes
        self._patience += load.patience
        if load.by_layer:
            self._running.append(loading)
        return True

    def _deadline(self, loading: Loading) -> float:
        """Loads share the link, so each may take as long as all of them."""
        load = loading.load
        deadline = self._options.load_seconds(self._bytes + loading.bytes)
        if load.patience:
            deadline = min(deadline, max(self._patience + load.patience, WAIT_SECONDS_MIN))
        if load.by_layer:
            return deadline
        share = _PROGRESS_BYTES / max(loading.bytes, _PROGRESS_BYTES)
        return max(deadline, share * load.limits.healthy_seconds)

    def _slowest_rate(self, loading: Loading) -> int:
        """The bytes a second at which a load may outlast its deadline. 0: it may not, because the
        whole batch waits for it."""
        load = loading.load
        if load.by_layer:
            return 0
        seconds = load.limits.link_seconds or transfer_seconds(loading.bytes)
        return math.ceil(loading.bytes / seconds) if seconds else 0

    def wait_for_layer(self, name: str) -> None:
        """Returns when the layer's blocks are there for all requests that run, or will not be."""
        self.unseen_layers.discard(name)
        if not self._running:
            return
        (cache,) = self._caches.groups.values()
        self._layers_awaited.add(name)
        if name not in cache.layout.plane_of:
            return
        for loading in self._running:
            if not loading.spoiled and loading.operation is not None:
                layouts = (
                    [cache.layout] if loading.load.legacy else [s.layout for s in cache.shards]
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
        if not self._running:
            return
        running, self._running = self._running, []
        awaited, self._layers_awaited = self._layers_awaited, set()
        for loading in running:
            (cache,) = self._caches.groups.values()
            if skipped := cache.layout.plane_of.keys() - awaited - self._late_layers:
                self.unawaited_layer, loading.spoiled = min(skipped), True
            assert loading.operation is not None
            self.loaded(loading, loading.operation.wait())

    def cancel_pieces(self, names: Collection[str]) -> None:
        """They end like other loads."""
        for loading in (*self._waiting, *self._in_flight) if names else ():
            loading.is_cancelled |= loading.load.request in names
            if loading.is_cancelled and loading.operation is not None:
                loading.operation.cancel()

    def cancel(self) -> None:
        """Returns when all loads have ended."""
        while self._waiting:
            loading = self._waiting.popleft()
            self._end(loading, loading.ids)
        operations = {each: each.operation for each in self._in_flight if each.operation}
        for operation in operations.values():
            operation.cancel()
        for loading, operation in operations.items():
            self.loaded(loading, operation.wait())

    def loaded(self, loading: Loading, result: terrace.Result) -> None:
        self._in_flight.remove(loading)
        self._bytes -= loading.bytes
        self._patience -= loading.load.patience
        self._statistics.add("bytes_loaded", result.bytes)
        bad = []
        if result.codes.tobytes() != bytes(result.codes.itemsize * len(loading.ids)):
            bad = [block for block, code in zip(loading.ids, result.codes, strict=True) if code]
            if not loading.is_cancelled:
                self._warnings.warn(result.message)
            if terrace.Status.DEADLINE_EXCEEDED in (result.status, *result.codes):
                self._noted().late.add(loading.load.request)
        if loading.weights_are_same is not None and not loading.weights_are_same.result():
            bad = list(loading.ids)
        # vLLM discards a request's step only if one of its blocks is bad.
        self._end(loading, bad or (loading.ids[:1] if loading.spoiled else []))

    def _end(self, loading: Loading, bad: Sequence[int]) -> None:
        load = loading.load
        self.seem_slow = bool(load.jump or bad)
        self._statistics.add("load_seconds", 0 if load.jump else time.monotonic() - loading.begun)
        self._statistics.add("blocks_loaded", len(loading.ids) - len(bad))
        if (has_succeeded := self._before_jobs.get(load.request)) is not None:
            has_succeeded.set_result(not bad)
        if not load.by_layer:
            self._finish(load.request)
        if not bad or loading.is_cancelled:
            return
        self._statistics.add("blocks_load_failed", len(bad))
        self._noted().failed.add(load.request)
        if load.jump:  # vLLM knows neither its name nor its blocks
            return
        if load.keeps_prefix:
            self.bad_blocks.update(bad)
        else:
            self.restart.add(load.request)

    def end_job(self, job: Job) -> None:
        """Extra passes have filled the blocks of a request, or some of them."""
        self._finish(job.request)
        self.bad_blocks.update(unfilled := job.blocks[job.filled :])
        if job.failed:
            self._noted().failed.add(job.request)
        elif unfilled:
            self._noted().cut_short.add(job.request)
        if job.outcome is not None:
            self._noted().outcomes[job.request] = job.outcome

    def _noted(self) -> LoadResults:
        self._results = self._results or LoadResults()
        return self._results

    def take_results(self) -> LoadResults | None:
        """None: all loads that have ended have succeeded."""
        results, self._results = self._results, None
        return results

    def take_bad_blocks(self) -> set[int]:
        """Blocks that did not arrive. vLLM computes their requests from the first of them on."""
        bad, self.bad_blocks = self.bad_blocks, set()
        return bad
