"""The connector's part in a worker: passes loads and saves to the library, and reports their ends.

All methods run on the worker's thread. None waits for the engine's stream. Only a load by layer
waits for the nodes.
"""

from __future__ import annotations

import contextlib
import copy
import logging
import time
from collections import deque
from typing import Any

import terrace
from terrace import Status
from terrace.engines.features import CACHE, Features
from terrace.engines.guard import Guard
from terrace.engines.prompts import has_several_nodes
from terrace.engines.vllm_connector.group_cache import Transfer
from terrace.engines.vllm_connector.loads import Loading, Loads
from terrace.engines.vllm_connector.messages import (
    Abilities,
    DocumentOutcome,
    Hello,
    Load,
    Report,
    Trial,
    Work,
)
from terrace.engines.vllm_connector.metrics import OF_CLIENT, Statistics
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.side.side_work import SideWork
from terrace.engines.vllm_connector.weights import Adapters, Weights
from terrace.engines.vllm_connector.wording import Warnings
from terrace.engines.vllm_connector.worker_setup import WorkerCaches, open_caches
from terrace.engines.vllm_internals import needs
from terrace.engines.vllm_internals.worker import Worker, replays_full_graph

log = logging.getLogger(f"vllm.{__name__}")

_RETRY_SECONDS = 1.0  # without saves, after the client has refused one or the only node was silent
_RATES_SECONDS = 1.0
_CLOSE_SECONDS = 1.0  # for the last saves
_SAVES_MAX = 256  # in flight; loads get the client's other operations


class WorkerSide:
    """Until register() has succeeded it only tells the scheduler why it cannot cache."""

    def __init__(self, options: Options, features: Features) -> None:
        self._options, self._features = options, features
        self._features_told = -1  # how many were off at the last report
        self._place = 0, 0
        self._caches: WorkerCaches | None = None
        self._saves: dict[terrace.Operation, Transfer] = {}
        self._gathering: deque[tuple[int, terrace.Operation]] = deque()  # by step
        self._step = self._saved_step = 0
        self._no_saves_until = self._rates_at = 0.0
        self._loaded_some = False
        self._hello: Hello | None = None
        self._update = ""  # of the weights
        self._full_graph = False  # in this step
        self._cut_short: set[str] = set()  # loads that have ended in this step
        self.statistics = Statistics()
        self._guard, self._warnings = Guard(log, self.statistics.add_error), Warnings(log)
        self.loads = Loads(options.common, self.statistics)
        self._side = SideWork(options, features, self.statistics)
        self._totals: dict[str, int] = {}  # of the client, at the last report
        self._side_tokens = 0  # of this step
        self._trial: Trial | None = None  # of this step
        self._abilities: Abilities | None = None  # until the next report
        self._outcomes: dict[str, DocumentOutcome] = {}

    def register(self, config: Any, caches: Any, tensors: dict[str, Any]) -> None:
        """Takes the engine's caches, by layer. Raises OptionError."""
        with self._features.off_if_it_fails(CACHE):
            engine = Worker(config, caches, self._features)
            self._place = engine.place
            self._weights, self._adapters = Weights(engine), Adapters(engine)
            late_layers = engine.draft_layers()
            self._caches = open_caches(
                self._options, self._features, engine, tensors, self._weights.at_start
            )
            self.loads.open(self._caches, late_layers)
            self._hello = self._caches.hello()
            log.debug("Terrace: the self-test on %s has passed", self._caches.client.device_name)
            with self._features.off_if_it_fails(*needs.OF_SIDE_PASS):
                self._side.open(engine, self._caches)

    @property
    def is_open(self) -> bool:
        return self._caches is not None

    def close(self) -> None:
        if self._caches is None:
            return
        self._side.close()
        end = time.monotonic() + _CLOSE_SECONDS
        with contextlib.suppress(TimeoutError):
            for save in self._saves:
                save.wait(max(0, end - time.monotonic()))
        self._caches.client.close()

    def begin_step(self, work: Work) -> None:
        self._step, self._side_tokens, self._trial = work.step, work.side_tokens, work.trial
        if self._caches is None:
            return
        self._full_graph = any(load.by_layer for load in work.loads) and replays_full_graph()
        if not self._check_weights(work):
            self._weights.changed = True
            self._features.turn_off("the connector cannot read the model's weights", CACHE)
        if work.prefills and self._may_save():
            with self._guard:
                self._side.keep_inputs(work.saves)

    def _check_weights(self, work: Work) -> bool:
        """False: that has failed."""
        with self._guard:
            if work.identify:
                if work.cache_empty:
                    self._adapters.cache_emptied()
                self._update = self._weights.identify(work.cache_empty)
            elif work.loads or work.saves or work.documents or work.trial:
                self._weights.look()
            return True
        return False

    def start_loads(self, work: Work) -> None:
        if self._caches is None:
            return
        self._side.start(work, self._may_load, saves=self._may_save())
        for load in work.loads:
            if load.is_lost:
                self.loads.fail(load)
            elif load.split is None:
                self.loads.add(load)
        self.loads.submit(self._may_load)
        if self._full_graph:
            self.loads.wait_for_all_layers()
        if not work.computes:  # vLLM 0.30 does not ask for the saves of such a step
            self.save(work)

    def _may_load(self, load: Load) -> bool:
        return not self._weights.changed and self._adapters.may_load(load.subject.adapter)

    def _may_save(self) -> bool:
        if self._caches is None or needs.SAVES not in self._features:
            return False
        return not (self._weights.changed or self._weights.mixed)

    def save(self, work: Work) -> None:
        """Starts one gather of all saves of the step. Called after the model's work is enqueued."""
        is_due, self._saved_step = work.step > self._saved_step, work.step
        if is_due and work.saves and self._caches is not None and self._may_save():
            with self._guard:
                self._save(self._caches, work)

    def _save(self, caches: WorkerCaches, work: Work) -> None:
        saves = [save for save in work.saves if self._adapters.may_save(save.subject.adapter)]
        transfer = Transfer.of_saves(caches.groups, saves, caches.save_ring_bytes)
        if not (count := transfer.blocks):
            return
        if time.monotonic() < self._no_saves_until or len(self._saves) >= _SAVES_MAX:
            self.statistics.add("blocks_save_failed", count)
            return
        try:
            operation = caches.client.save_blocks(
                transfer.batches,
                stream=caches.stream(),
                deadline=self._options.common.store_seconds(transfer.bytes),
            )
        except terrace.Error as error:
            self._warnings.warn(str(error))
            self._no_saves_until = time.monotonic() + _RETRY_SECONDS
            self.statistics.add("blocks_save_failed", count)
            return
        self._saves[operation] = transfer
        self._gathering.append((work.step, operation))

    def take_ended_loads(self, ended_requests: set[str]) -> tuple[set[str], set[str]]:
        """After the model has run, if is_open. Does the step's side work. Returns the waiting
        requests whose loads have ended, also by a failure, and those of them that vLLM must compute
        from the beginning."""
        assert self._caches is not None
        loads = self.loads
        self._poll(self._caches.client)
        self._do_side_work(ended_requests)
        ended, loads.finished, loads.restart = (loads.finished, loads.restart), set(), set()
        self._loaded_some |= "load_seconds" in self.statistics.data or bool(ended[0])
        return ended

    def _do_side_work(self, ended: set[str]) -> None:
        loads, outdated, trial, self._trial = self.loads, self._weights.changed, self._trial, None
        if trial is not None:
            self._abilities = self._side.judge(trial, None if outdated else self._update)
        for job in self._side.advance(self._side_tokens, ended, outdated=outdated):
            loads.finished.add(job.request)
            loads.bad_blocks.update(job.blocks[job.filled :])
            if job.failed:
                loads.failed.add(job.request)
            elif job.filled < len(job.blocks):
                self._cut_short.add(job.request)
            if job.outcome is not None:
                self._outcomes[job.request] = job.outcome

    def _poll(self, client: terrace.Client) -> None:
        self.loads.end_step()
        if layer := self.loads.unawaited_layer:
            self._features.turn_off(f"layer {layer} does not wait for its blocks", needs.BY_LAYER)
        for operation in client.poll():
            assert operation.result is not None
            if operation.tag is None:
                self._saved(client, self._saves.pop(operation), operation.result)
            elif isinstance(operation.tag, Loading):  # side work looks at its own operations
                self.loads.loaded(operation.tag, operation.result)

    def _saved(self, client: terrace.Client, transfer: Transfer, result: terrace.Result) -> None:
        codes = transfer.codes(result)
        good, dropped = codes.count(Status.OK), codes.count(Status.RESOURCE_EXHAUSTED)
        self.statistics.add("blocks_saved", good)
        self.statistics.add("bytes_saved", result.bytes)
        self.statistics.add("blocks_save_dropped", dropped)
        self.statistics.add("blocks_save_failed", len(codes) - good - dropped)
        if good < len(codes):
            self._warnings.warn(result.message)
        if result.status is Status.DEADLINE_EXCEEDED and not has_several_nodes(client):
            self._no_saves_until = time.monotonic() + _RETRY_SECONDS

    def report(self) -> Report:
        while self._gathering and self._gathering[0][1].gathered:
            self._gathering.popleft()
        gathered = self._gathering[0][0] - 1 if self._gathering else self._saved_step
        report = Report(self._place, self._step, gathered, self._hello, update=self._update)
        report.failed, self.loads.failed, self._hello = self.loads.failed, set(), None
        if self._caches is None:
            self._features.turn_off("vLLM has not registered its KV cache", CACHE)
        if self._features_told < len(self._features.off):
            self._features_told, report.features = (
                len(self._features.off),
                copy.deepcopy(self._features),
            )
        if self._caches is None:
            return report
        before, self._totals = self._totals, self._caches.client.statistics()
        coded = (sum(bool(s.stored.planes) for s in c.shards) for c in self._caches.groups.values())
        shards = max(1, *coded)  # the client counts each shard of a block
        for name, its in OF_CLIENT.items():
            unit = shards if name.startswith("blocks") else 1
            self.statistics.add(name, self._totals[its] // unit - before.get(its, 0) // unit)
        report.abilities, self._abilities = self._abilities, None
        report.late, self.loads.late = self.loads.late, set()
        report.weights_changed = self._weights.changed
        report.cut_short, self._cut_short = self._cut_short, set()
        report.outcomes, self._outcomes = self._outcomes, {}
        report.busy, report.uses_inputs = bool(self._side.jobs), self._side.uses_inputs
        if self._loaded_some and time.monotonic() >= self._rates_at:
            self._loaded_some, self._rates_at = False, time.monotonic() + _RATES_SECONDS
            report.rates = self._caches.client.rates()
        return report
