"""The connector's part in a worker: passes loads and saves to the library, and reports their ends.

All methods run on the worker's thread. Under a tested release of vLLM, none waits for the engine's
stream. Only a load by layer waits for the nodes, and only a second save for the device.
"""

from __future__ import annotations

import contextlib
import copy
import logging
import time
from collections.abc import Callable
from typing import Any

from terrace.engines.core.features import CACHE, Features
from terrace.engines.core.guard import Guard
from terrace.engines.vllm.connector.metadata import (
    Abilities,
    ConnectorMetadata,
    Load,
    Save,
    WorkerInfo,
    WorkerMetadata,
)
from terrace.engines.vllm.connector.metrics import OF_CLIENT, Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.worker.extra_passes import ExtraPassRunner
from terrace.engines.vllm.connector.worker.loads import Loading, Loads
from terrace.engines.vllm.connector.worker.saves import Saves
from terrace.engines.vllm.connector.worker.setup import WorkerCaches, open_caches
from terrace.engines.vllm.connector.worker.weights import Adapters, Weights
from terrace.engines.vllm.internals import needs
from terrace.engines.vllm.internals.worker import Worker, replays_full_graph

log = logging.getLogger(f"vllm.{__name__}")

_RATES_SECONDS, _SLOW_RATES_SECONDS = 1.0, 0.1  # between reports; the second on a slow link
_CLOSE_SECONDS = 1.0  # for the last saves


class WorkerSide:
    """Until register() has succeeded it only tells the scheduler why it cannot cache.

    vLLM also polls for ended loads between steps, on each rank at its own times. A poll therefore
    runs no extra pass, whose collectives need all ranks."""

    def __init__(self, options: Options, features: Features) -> None:
        self._options, self._features = options, features
        self._features_told = -1  # how many were off at the last message
        self._place = 0, 0
        self._caches: WorkerCaches | None = None
        self._metadata = ConnectorMetadata(step=0)  # of the last step
        self._is_step_open = False  # its loads have begun, and its message is not built yet
        self._saved_step = 0
        self._rates_at = 0.0
        self._loaded_some = False
        self._info: WorkerInfo | None = None  # until the first message
        self._abilities: Abilities | None = None  # until the next message
        self._weights_digest = ""
        self._full_graph = False  # in this step
        self._totals: dict[str, int] = {}  # of the client, when they were last counted
        self.statistics = Statistics()
        self._guard = Guard(log, self.statistics.add_error)
        self._saves = Saves(options.common, self.statistics)
        self.loads = Loads(options.common, self.statistics, self._saves.delays_loads)
        self._extra_passes = ExtraPassRunner(options, features, self.statistics)

    def register(self, config: Any, caches: Any, tensors: dict[str, Any]) -> None:
        """Takes the engine's caches, by layer. Raises OptionError."""
        with self._features.off_if_it_fails(CACHE), contextlib.ExitStack() as unless_open:
            engine = Worker(config, caches, self._features)
            self._place = engine.place
            self._weights = Weights(engine)
            unless_open.callback(self._weights.check.close)
            self._adapters = Adapters(engine)
            late_layers = engine.draft_layers()
            self._caches = open_caches(
                self._options, self._features, engine, tensors, self._weights.at_start
            )
            unless_open.pop_all()
            self.loads.open(self._caches, late_layers, self._weights.check)
            self._saves.open(self._caches, self._weights.check)
            self._info = self._caches.info()
            log.debug("Terrace: the self-test on %s has passed", self._caches.client.device_name)
            with self._features.off_if_it_fails(*needs.OF_SIDE_PASS):
                self._extra_passes.open(engine, self._caches)

    @property
    def is_open(self) -> bool:
        return self._caches is not None

    def leave_cache_alone(self) -> None:
        """Returns when the device uses no block and no weight for the connector. The loads in
        flight fail."""
        if self._caches is not None:
            self._weights.check.wait()
            self.loads.cancel()
            self._saves.wait_until_gathered()

    def close(self) -> None:
        if self._caches is not None:
            self._extra_passes.close()
            self._weights.check.close()
            self._saves.wait(_CLOSE_SECONDS)
            self._caches.client.close()

    def save_evicted_blocks(self, metadata: ConnectorMetadata) -> None:
        """Before begin_step(), and before vLLM writes to any block for that step."""
        if metadata.saves and metadata.step > self._saved_step:
            self._saves.start_evicted(metadata.step, metadata.saves, self._may_save)

    def begin_step(self, metadata: ConnectorMetadata) -> None:
        self._metadata = metadata
        if self._caches is None or metadata.is_quiet:
            return
        self._full_graph = any(load.by_layer for load in metadata.loads) and replays_full_graph()
        self._read_weights(self._begin_check)
        # Before the model runs, so that the pieces wait only for the earlier steps.
        self.loads.cancel_pieces(metadata.cancelled)
        if pieces := [load for load in metadata.loads if load.jump]:
            for load in pieces:
                self.loads.add(load, metadata.step)
            self.loads.submit(self._may_load)
        self._start_saves(metadata)

    def _start_saves(self, metadata: ConnectorMetadata) -> None:
        """Earlier steps have computed their blocks, so the gather need not wait for this step."""
        if metadata.step <= self._saved_step:
            return
        self._saved_step = metadata.step
        if metadata.saves:
            self._saves.start(metadata.step, metadata.saves, self._may_save)
        if self._may_save():
            with self._guard:
                self._extra_passes.keep_inputs(metadata)

    def _read_weights(self, read: Callable[[], None]) -> None:
        """An error turns the cache off."""
        with self._guard:
            read()
            return
        self._weights.check.fail(other_bytes=True)
        self._features.turn_off("the connector cannot read the model's weights", CACHE)

    def _begin_check(self) -> None:
        metadata = self._metadata
        if metadata.identify:
            if metadata.cache_empty:
                self._adapters.cache_emptied()
            self._weights_digest = self._weights.identify(metadata.cache_empty)
        elif metadata.has_work:
            self._weights.look()
        if self._extra_passes.has_work(metadata):
            self._weights.check.wait()

    def _end_check(self) -> None:
        """After the model has run. Between steps, a trainer can put the former weights back. So
        the check of a step that computes blocks for saves must not outlast that step."""
        if self._metadata.prepares_saves or not self._metadata.computes:
            self._weights.check.wait()
        self._weights.check.raise_error()

    def start_loads(self) -> None:
        metadata = self._metadata
        self._is_step_open = not metadata.is_quiet
        if self._caches is None or metadata.is_quiet:
            return
        loading = {load.request for load in metadata.loads}
        with_prefix = loading.intersection(work.request for work in metadata.documents)
        prefixes = {request: self.loads.precede_job(request) for request in with_prefix}
        self._extra_passes.start(metadata, self._may_load, prefixes, saves=self._may_save())
        for load in metadata.loads:
            if load.is_lost:
                self.loads.fail(load)
            elif load.overlapped is None and not load.jump:
                self.loads.add(load, metadata.step)
        self.loads.submit(self._may_load)
        if self._full_graph:
            self.loads.wait_for_all_layers()
        if not metadata.computes:  # vLLM may not ask for the saves of such a step
            self.end_saves()

    def _may_load(self, load: Load) -> bool:
        return not self._weights.changed and self._adapters.may_load(load.salt.adapter)

    def _may_save(self, save: Save | None = None) -> bool:
        if needs.SAVES not in self._features or self._weights.changed or self._weights.mixed:
            return False
        return save is None or self._adapters.may_save(save.salt.adapter)

    def end_saves(self) -> None:
        """Where the scheduler holds no blocks for saves, the next step may overwrite them."""
        if needs.RESETS not in self._features:
            self._saves.wait_until_gathered()

    def take_ended_loads(self, ended_requests: set[str]) -> tuple[set[str], set[str]]:
        """After the model has run or in a poll, if is_open. Returns the waiting requests whose
        loads have ended, also by a failure, and those of them that vLLM must compute from the
        beginning."""
        assert self._caches is not None
        loads = self.loads
        if self._metadata.is_quiet:
            return set(), set()
        if self._is_step_open:
            loads.end_step()
            if layer := loads.unawaited_layer:
                why = f"layer {layer} does not wait for its blocks"
                self._features.turn_off(why, needs.BY_LAYER)
        for operation in self._caches.client.poll():
            if isinstance(operation.tag, Loading):  # the others look at their own operations
                loads.loaded(operation.tag, operation.wait())
        if self._is_step_open:
            self._run_extra_passes(ended_requests)
        else:
            loads.submit(self._may_load)
        ended, loads.finished, loads.restart = (loads.finished, loads.restart), set(), set()
        self._loaded_some |= "load_seconds" in self.statistics.data or bool(ended[0])
        self._count_totals(self._caches)
        return ended

    def _run_extra_passes(self, ended_requests: set[str]) -> None:
        metadata, outdated = self._metadata, self._weights.changed
        if metadata.trial is not None:
            weights = None if outdated else self._weights_digest
            self._abilities = self._extra_passes.judge(metadata.trial, weights)
        released = self._extra_passes.advance(
            metadata.side_tokens, ended_requests, outdated=outdated
        )
        for job in released:
            self.loads.end_job(job)

    def build_metadata(self) -> WorkerMetadata | None:
        if not self._is_step_open:
            results = self.loads.take_results()
            return None if results is None else WorkerMetadata(self._place, 0, results)
        if self._caches is not None:
            self._read_weights(self._end_check)
        self._is_step_open, ungathered = False, self._saves.first_ungathered_step()
        message = WorkerMetadata(
            self._place, self._metadata.step, self.loads.take_results(),
            self._saved_step if ungathered is None else ungathered - 1, self._saves.take_results(),
            self._info, self._abilities, self._weights_digest,
        )  # fmt: skip
        self._info = self._abilities = None
        if self._caches is None:
            self._features.turn_off("vLLM has not registered its KV cache", CACHE)
        if self._features_told < len(self._features.off):
            self._features_told = len(self._features.off)
            message.features = copy.deepcopy(self._features)
        if self._caches is None:
            return message
        message.weights_changed = self._weights.changed
        message.has_mixed_kv = self._weights.mixed
        message.busy = bool(self._extra_passes.jobs)
        message.layers_wait = not self.loads.unseen_layers
        message.uses_inputs = self._extra_passes.uses_inputs
        self._count_totals(self._caches)
        period = _SLOW_RATES_SECONDS if self.loads.seem_slow else _RATES_SECONDS
        if self._loaded_some and time.monotonic() >= self._rates_at + period:
            self._loaded_some, self._rates_at = False, time.monotonic()
            message.rates = self._caches.client.rates()
        return message

    def _count_totals(self, caches: WorkerCaches) -> None:
        if self._totals and not self.statistics.data:  # they change with transfers
            return
        before, self._totals = self._totals, caches.client.statistics()
        coded = (sum(bool(s.spec.planes) for s in cache.shards) for cache in caches.groups.values())
        shards = max(1, *coded)  # the client counts each shard of a block
        for name, its in OF_CLIENT.items():
            unit = shards if name.startswith("blocks") else 1
            self.statistics.add(name, self._totals[its] // unit - before.get(its, 0) // unit)
