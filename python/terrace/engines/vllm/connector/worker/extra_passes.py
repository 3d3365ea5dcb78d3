"""A worker's extra passes: sets them up as far as the probation allows, and runs them each step.

Nothing here calls the model before the scheduler sends a trial. The first trial checks the side
passes against vLLM's runner. The second one checks that they have not changed what it computes.
"""

from __future__ import annotations

import dataclasses
import itertools
import logging
from collections.abc import Callable, Collection, Mapping
from concurrent.futures import Future
from typing import Any

import terrace
from terrace.engines.core.documents.auxiliary import AuxiliaryModel
from terrace.engines.core.documents.content_index import ContentIndex
from terrace.engines.core.features import CACHE, Features, OptionError, Refusal
from terrace.engines.core.guard import Guard
from terrace.engines.vllm.connector.documents.assembly import DocumentJobs
from terrace.engines.vllm.connector.documents.cells import Cells
from terrace.engines.vllm.connector.documents.document_store import DocumentStore
from terrace.engines.vllm.connector.documents.loading import DocumentLoader
from terrace.engines.vllm.connector.documents.stored_form import StoredForm, shapes_of
from terrace.engines.vllm.connector.extra_pass.device import Device
from terrace.engines.vllm.connector.extra_pass.jobs import Budget, Job, Jobs
from terrace.engines.vllm.connector.extra_pass.layer_inputs import LayerInputs, input_planes
from terrace.engines.vllm.connector.extra_pass.overlapped_load import OverlappedLoadJob
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.extra_pass.reference import ReferenceKv
from terrace.engines.vllm.connector.extra_pass.self_check import SelfCheck
from terrace.engines.vllm.connector.group_cache import Shard
from terrace.engines.vllm.connector.metadata import Abilities, ConnectorMetadata, Load, Trial
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.wording import Warnings
from terrace.engines.vllm.connector.worker.setup import WorkerCaches
from terrace.engines.vllm.internals import needs, side_pass
from terrace.engines.vllm.internals.ranks import Stopped, Vote
from terrace.engines.vllm.internals.worker import Worker

log = logging.getLogger(f"vllm.{__name__}")


class ExtraPassRunner:
    """It gets no jobs until it has reported its abilities."""

    def __init__(self, options: Options, features: Features, statistics: Statistics) -> None:
        self._options, self._features, self._statistics = options, features, statistics
        self._guard = Guard(log, statistics.add_error)
        self._abilities = Abilities()
        self._references: dict[str, ReferenceKv] = {}  # of the first trial, by its weights
        self.jobs: Jobs | None = None
        self.inputs: LayerInputs | None = None
        self._documents: DocumentJobs | None = None
        self._auxiliary: AuxiliaryModel | None = None
        # A trial has no far positions, so the first and every 16th overlapped load are checked.
        self._checks = itertools.cycle([not options.approximate] + [False] * 15)

    def open(self, engine: Worker, opened: WorkerCaches) -> None:
        """Turns off the features that this kind of engine cannot have. Raises OptionError."""
        self._engine, self._ranks, self._opened = engine, engine.ranks, opened
        if any(feature in self._features for feature in needs.OF_SIDE_PASS):
            self._features.turn_off(side_pass.engine_refusal(engine), *needs.OF_SIDE_PASS)
            self._features.turn_off(side_pass.prefix_refusal(engine), needs.BESIDE, needs.INPUTS)
        if needs.DOCUMENTS in self._features:
            self._auxiliary = self._auxiliary_model(engine)

    def judge(self, trial: Trial, weights: str | None) -> Abilities | None:
        """Every rank calls it after vLLM has computed the trial. `weights`: their digest, or None
        if they have just changed. Returns None if it needs another trial."""
        if not self._ranks.all(weights is not None) or weights is None:
            return None
        is_second = self._ranks.all(weights in self._references)
        references, self._references = self._references, {}
        try:
            if is_second:
                with self._ranks.together():
                    what = (
                        'restart vLLM with "side_pass": false. Since the first extra forward pass'
                    )
                    references[weights].compare(trial.table, what)
            elif trial.features:
                self._set_up(trial, weights)
        except Stopped as error:
            is_damaged = is_second and error.vote is Vote.REFUSED
            self._refuse(error, *([CACHE] if is_damaged else needs.OF_SIDE_PASS))
        return None if self._references else self._abilities

    def _refuse(self, error: Stopped, *features: str) -> None:
        is_verdict = error.vote is Vote.REFUSED or isinstance(error.__cause__, Stopped)
        why = str(error) if is_verdict else f"the self-check has failed with {error}"
        if not (self._ranks.first or isinstance(error.__cause__, Stopped)):
            log.warning("Terrace: %s", why)  # the scheduler logs the reason of one rank
        self._features.turn_off(why, *features)

    def _set_up(self, trial: Trial, weights: str) -> None:
        """Raises Stopped."""
        with self._ranks.together():
            side = side_pass.SidePass(self._engine)
            check = SelfCheck(side, trial)
        self._references[weights] = check.reference  # also a refused pass may change the model
        device, opened = Device(side.device, late=bool(self._options.test_device)), self._opened
        with side.guarded():
            side.tensors.keep(contents=True)
            check.check_passes(device, self._ranks)
        budget = Budget(side, self._ranks, device, check.token_seconds)
        self._parts = SideParts(
            side, self._ranks, budget, opened.client, opened.stream, self._options.common,
            self._statistics, Warnings(log), self._engine.steps_in_flight,
        )  # fmt: skip
        self.jobs = Jobs(side, budget, self._statistics)
        if needs.DOCUMENTS in trial.features:
            self._try(needs.DOCUMENTS, self._set_up_documents, check, opened)
        if needs.INPUTS in trial.features:
            self._try(needs.INPUTS, self._set_up_inputs, check, opened)

    def _try(self, feature: str, set_up: Callable[..., None], *arguments: Any) -> None:
        try:
            with self._parts.side.guarded():
                try:
                    set_up(*arguments)
                except terrace.Error as error:
                    raise Refusal(Refusal.text_of(error)) from error
        except Stopped as error:
            self._refuse(error, feature)

    def _set_up_documents(self, check: SelfCheck, opened: WorkerCaches) -> None:
        parts = self._parts
        shapes = shapes_of(parts.side)
        specs = [opened.names.of_documents(shape.geometry()) for shape in shapes]
        namespaces = [opened.client.documents(each.namespace, each.fingerprint) for each in specs]
        shard = specs[0].shard
        pairs = zip(shapes, namespaces, strict=True)
        forms = [StoredForm(parts.side, shape, namespace, shard) for shape, namespace in pairs]
        try:
            placer = check.checked_placer()
            reader = check.checked_reader()
            cells = {form.width: Cells(parts.side, form) for form in forms}
        except Refusal as refusal:
            raise Refusal(f"this model's KV cannot be moved: {refusal}") from refusal
        limit = self._options.document_mib << 20
        store = DocumentStore(
            parts, forms[0], ContentIndex(opened.client, namespaces, shard), limit
        )
        loader = DocumentLoader(parts, cells, placer)
        self._documents = DocumentJobs(parts, loader, store, placer, reader, self._auxiliary)
        self._abilities.documents = dict(zip(cells, specs, strict=True))
        self._abilities.document_chunks_max = limit // shapes[0].chunk_bytes

    def _auxiliary_model(self, engine: Worker) -> AuxiliaryModel | None:
        name = self._options.auxiliary_model
        if not name or not self._ranks.first:
            return None
        try:
            tokenizer = side_pass.tokenizer_of(engine.config)
            return AuxiliaryModel(name, None if tokenizer is None else tokenizer.get_vocab())
        except (OSError, ValueError) as error:
            raise OptionError(f'Terrace: auxiliary_model is "{name}": {error}') from error

    def _set_up_inputs(self, check: SelfCheck, opened: WorkerCaches) -> None:
        side, kv = self._parts.side, opened.groups[0]
        size = side.width * side.shape.dtype.itemsize
        planes = input_planes(kv, size * side.block_tokens)
        same_planes = [kv.layout.plane_of[name] for name in side.names] == list(range(len(planes)))
        same_type = kv.layout.tensors[0].dtype == side.shape.dtype
        if not (same_planes and same_type) or self._ranks.count > 1:
            why = "they are no smaller than this model's KV on one rank"
            self._features.turn_off(why, needs.INPUTS, chosen=True)  # as with most models
            return
        check.check_projection()
        layers = [terrace.Layer.opaque(size)] * len(planes)
        stored = opened.names.of_inputs({"tokens_per_chunk": side.block_tokens, "layers": layers})
        stored = dataclasses.replace(stored, block_bytes=sum(each.block_bytes for each in planes))
        namespace = stored.open(opened.client)
        cache = Shard(stored, kv.layout, namespace, terrace.Pool(planes), self._options.form)
        self.inputs = LayerInputs(self._parts, cache)
        self._abilities.inputs = stored

    @property
    def uses_inputs(self) -> bool:
        if self.inputs is None or needs.INPUTS not in self._features or self._references:
            return False
        return self.inputs.pay or self._options.layer_inputs is True

    def has_work(self, metadata: ConnectorMetadata) -> bool:
        """Whether it may load or save in that step."""
        begins_jobs = metadata.documents or any(load.overlapped for load in metadata.loads)
        return bool(begins_jobs or self.jobs or metadata.trial or self.inputs is not None)

    def keep_inputs(self, metadata: ConnectorMetadata) -> None:
        """Before vLLM's step: keeps its layer inputs, and saves those of accepted steps."""
        if self.inputs is None:
            return
        self.inputs.save(metadata.step, metadata.saves)
        if self.uses_inputs and metadata.prefills and metadata.prepares_saves:
            self.inputs.keep(metadata.step)

    def start(
        self,
        metadata: ConnectorMetadata,
        may_load: Callable[[Load], bool],
        prefixes: Mapping[str, Future[bool]],
        *,
        saves: bool,
    ) -> None:
        """Adds the jobs of a step. `prefixes`: by request, whether the load before its documents
        has succeeded. saves=False: vLLM's cache may hold KV of other weights."""
        if self.jobs is None:
            return
        for load in metadata.loads:
            if load.overlapped is not None:
                inputs = self.inputs if needs.INPUTS in self._features else None
                cache = self._opened.groups[0]
                overlapped = OverlappedLoadJob(self._parts, cache, inputs, self._checks, load)
                self.jobs.add(overlapped.job(may_load))
        for each in metadata.documents:
            assert self._documents is not None
            self.jobs.add(self._documents.job(each, prefixes.get(each.request), saves=saves))

    def advance(self, tokens: int, ended: Collection[str], *, outdated: bool) -> list[Job]:
        """Jobs.advance() within a budget of so many tokens."""
        if (jobs := self.jobs) is None:
            return []
        if self.inputs is not None:  # only on a single rank
            with self._guard:
                self.inputs.end_step()
            try:
                self._parts.side.tensors.restore()
            except Refusal as refusal:
                jobs.refusal = str(refusal)
        self._parts.budget.renew(tokens)
        released = jobs.advance(ended, outdated=not self._ranks.all(not outdated)) if jobs else []
        self._features.turn_off(jobs.refusal, *needs.OF_SIDE_PASS)
        return released

    def close(self) -> None:
        if self.jobs is not None:
            self.jobs.close()
        if self._auxiliary is not None:
            self._auxiliary.close()
