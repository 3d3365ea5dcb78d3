"""Makes the KV of one request from stored documents and side passes, behind its prefix hit.

It loads the documents into the request's blocks, lets the request's method choose tokens to repair,
and computes those together with all that it has not loaded. It never writes before `start`, because
other requests share those blocks.
"""

from __future__ import annotations

import functools
import itertools
import time
from collections.abc import Generator, Iterable
from concurrent.futures import Future
from dataclasses import dataclass

import torch

from terrace.engines.core.documents import repair
from terrace.engines.core.documents.auxiliary import AuxiliaryModel
from terrace.engines.core.documents.memory import DocumentMemory
from terrace.engines.core.documents.repair import Choice, Seen, Steps, Watcher
from terrace.engines.core.documents.segments import Segment, plan_segments, round_up
from terrace.engines.core.documents.variant_meter import VariantMeter
from terrace.engines.vllm.connector.documents import loading
from terrace.engines.vllm.connector.documents.document_store import DocumentSave, DocumentStore
from terrace.engines.vllm.connector.documents.loading import DocumentLoader, SegmentLoad
from terrace.engines.vllm.connector.extra_pass import cache_reader
from terrace.engines.vllm.connector.extra_pass.jobs import Job
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.extra_pass.placer import Placer
from terrace.engines.vllm.connector.metadata import DocumentOutcome, DocumentWork
from terrace.engines.vllm.connector.wording import with_our_options
from terrace.engines.vllm.internals.latents import latents_of

# The request waits for its loads for this share of a full prefill. Then it computes meanwhile.
_WAIT_SHARE = 0.06


@dataclass(frozen=True)
class DocumentJobs:
    parts: SideParts
    loader: DocumentLoader
    store: DocumentStore
    placer: Placer
    reader: cache_reader.CacheReader
    auxiliary: AuxiliaryModel | None  # only the first rank has it

    def job(self, work: DocumentWork, prefix: Future[bool] | None, *, saves: bool) -> Job:
        """`prefix`: whether the load of the blocks before `start` has succeeded; None: vLLM's own
        cache has them."""
        size = self.parts.side.block_tokens
        job = Job(work.request, work.table[work.start // size : -(-work.fill.end // size)])
        job.outcome = DocumentOutcome()
        job.steps = self._steps(job, work, prefix, saves)
        return job

    def _steps(
        self, job: Job, work: DocumentWork, prefix: Future[bool] | None, may_save: bool
    ) -> Steps:
        assert job.outcome is not None
        lengths = [source.end - source.begin for source in work.fill.sources if work.stores]
        if lengths:
            yield from self.store.wait_for_room(lengths)
        with self.store.memory(lengths) as memory:
            saves = yield from _Assembly(self, work, memory, job.outcome).steps(prefix)
            if saves is None:
                job.outcome.error = "the load of its prefix has failed"
                job.release(0)
                return
            if not work.plan.ingest:
                job.release(len(job.blocks))
            error = "" if may_save else "the engine's weights have changed"
            if work.stores and not job.outcome.error:
                error = error or (yield from self._save(work, memory, saves))
                if error and work.plan.ingest:
                    job.outcome.error = f"a document is not stored: {with_our_options(error)}"
        job.release(len(job.blocks))

    def _save(
        self, work: DocumentWork, memory: DocumentMemory, saves: list[DocumentSave]
    ) -> Generator[None, None, str]:
        """Returns why a document is not stored; empty: all are. vLLM gives no verdict on a side
        pass, and an ingest stores before its first step. So the job makes vLLM's checks itself."""
        parts = self.parts
        if work.start and saves:  # a step that vLLM has yet to accept may have computed the prefix
            yield from itertools.repeat(None, parts.steps_in_flight)
        if not parts.ranks.all(all(memory.is_finite(each.document) for each in saves)):
            parts.warnings.log("a request stores no document, because its KV has NaN or infinity")
            return "its KV has NaN or infinity"
        for save in saves:
            if error := (yield from self.store.save(memory, save, work)):
                return error
        is_published = work.plan.ingest and work.plan.by_content
        for number in range(len(work.fill.sources) if is_published else 0):
            if error := (yield from self.store.publish(number, work)):
                return error
        return ""


class _Assembly:
    """It is the repair.Model of its request. Its masks are by position, and on the CPU."""

    def __init__(
        self,
        jobs: DocumentJobs,
        work: DocumentWork,
        memory: DocumentMemory,
        outcome: DocumentOutcome,
    ) -> None:
        """`memory`: has all documents of a request that stores some, and none of another."""
        self._jobs = jobs
        self._parts = jobs.parts
        self._work = work
        self._sources = work.fill.sources
        self._memory = memory
        self._outcome = outcome
        self._tokens = torch.tensor(work.tokens)
        self._table = torch.tensor(work.table)
        size = self._parts.side.block_tokens
        own_blocks = self._table[work.start // size : -(-work.fill.end // size)]
        self._own_blocks = self._parts.side.on_device(own_blocks)
        self._all = torch.arange(len(work.tokens))
        self._front = work.start  # the cache has all tokens before it
        self._in_document = torch.zeros(len(self._all), dtype=torch.bool)
        self._row = torch.full_like(self._all, -1)  # in the memory
        for number, source in enumerate(self._sources):
            self._in_document[source.begin : source.end] = True
            if work.stores:
                rows = memory.rows(number)
                self._row[source.begin : source.end] = torch.arange(rows.start, rows.stop)
        self._loaded = torch.zeros_like(self._in_document)  # their stored KV is in the cache
        self._moved = torch.zeros_like(self._in_document)
        self._done = torch.zeros_like(self._in_document)  # computed by compute_others()
        self._new = torch.zeros_like(self._in_document)  # computed alone, for the nodes
        self._has_all = True  # that the search has found, and in time
        self._saves: list[DocumentSave] = []
        self._meter: VariantMeter | None = None
        self._auxiliary = None
        if jobs.auxiliary is not None and work.plan.method == "cacheclip":
            self._auxiliary = jobs.auxiliary.score(work.tokens, work.fill.question.start)

    def steps(
        self, prefix: Future[bool] | None
    ) -> Generator[None, None, list[DocumentSave] | None]:
        """Returns what is worth storing. None: the prefix has not arrived."""
        try:
            in_memory: list[int] = []
            if self._work.stores:
                if not (yield from self._has_prefix(prefix)):
                    return None
                in_memory = yield from self._fill_memory()
            if not (yield from self._load(prefix)):
                return None
            yield from self._place_from_memory(in_memory)
            self._drop_useless_loads()
            variants = self._begin_variants()
            repaired = yield from repair.choose(self._prompt(), self)
            yield from self._compute_rest(repaired)
            self._add_variants(variants, exact_until=self._first_approximate(repaired))
        finally:
            if self._auxiliary is not None:
                self._auxiliary.cancel()
        self._count(repaired)
        for save in self._saves:
            source = self._sources[save.document]
            self._memory.seal(save.document, self._work.tokens[source.begin : source.end])
        return self._saves

    def _has_prefix(self, prefix: Future[bool] | None) -> Generator[None, None, bool]:
        if prefix is None:
            return True
        yield from self._parts.budget.until(prefix.done)
        return self._parts.ranks.all(prefix.result())

    def _compute_front(self, end: int) -> Steps:
        rows = self._all[self._front : end]
        self._front = max(self._front, end)
        self._loaded[: self._front] = False
        self._moved[: self._front] = False
        yield from self._parts.budget.compute(self._tokens, self._table, rows)

    # Documents for the nodes.

    def _fill_memory(self) -> Generator[None, None, list[int]]:
        """Returns the documents that the memory has then."""
        plan = self._work.plan
        if plan.method == "cachecraft":
            return []
        numbers = []
        for number, source in enumerate(self._sources):
            save = DocumentSave(number, source.alone, source.alone_place)
            if not source.whole:
                yield from self._compute_alone(number)
                self._saves.append(save)
            elif not plan.ingest:
                continue
            elif (yield from self._jobs.store.fetch(self._memory, save)):
                self._outcome.error = "a document is not stored: its node has lost it, or is lost"
                continue
            elif plan.ingest != "memory":  # such a put moves no bytes
                self._saves.append(save)
            numbers.append(number)
        return numbers

    def _compute_alone(self, number: int) -> Steps:
        """Directly behind the lead. All documents use the same blocks for that."""
        prefix = self._work.plan.lead
        source = self._sources[number]
        yield from self._compute_front(prefix)
        tokens = torch.cat([self._tokens[:prefix], self._tokens[source.begin : source.end]])
        row_of = self._row[source.begin - prefix :]
        keep = functools.partial(self._jobs.store.keep, self._memory, row_of)
        rows = self._all[prefix : len(tokens)]
        yield from self._parts.budget.compute(tokens, self._table, rows, keep)
        self._new[source.begin : source.end] = True

    def _place_from_memory(self, numbers: Iterable[int]) -> Steps:
        side = self._parts.side
        for source in map(self._sources.__getitem__, numbers):
            positions = self._all[max(source.begin, self._front) : source.end]
            self._loaded[positions] = True
            self._moved[positions] = source.alone != source.in_path
            for piece in positions.split(side.tokens_max) if len(positions) else ():
                yield from self._parts.budget.spend(len(piece) * loading.PLACING_COST)
                target = side.on_device(piece), side.slots(self._table, piece)
                stored = self._memory.kv.narrow(2, int(self._row[piece[0]]), len(piece))
                for layer, kv in enumerate(stored):
                    planes = self._jobs.store.form.decode(layer, kv.to(side.device))
                    self._jobs.placer.place(layer, planes, *target)

    def _begin_variants(self) -> list[int]:
        """The documents that become variants of Cache-Craft. From now on the memory keeps their
        KV. After a failed or late load, a save would only wait for the same node."""
        if not (self._work.stores and self._has_all and self._work.plan.method == "cachecraft"):
            return []
        numbers = [
            number
            for number, source in enumerate(self._sources)
            if source.free_slot is not None and not self._loaded[source.begin : source.end].any()
        ]
        if numbers:
            known = self._parts.side.on_device(self._all[self._in_document])
            self._meter = VariantMeter(self._prompt().ranges, numbers, known, self)
        return numbers

    def _add_variants(self, numbers: list[int], exact_until: int) -> None:
        for number in numbers:
            source = self._sources[number]
            is_exact = source.end <= exact_until
            name = source.in_path if is_exact else source.in_moved_path
            assert self._meter is not None
            assert name is not None
            self._outcome.variants[number] = self._meter.variant(number, name, self._sources)
            parent = self._sources[number - 1].in_path if number and is_exact else None
            self._saves.append(DocumentSave(number, name, source.path_place, parent))

    # Documents from the nodes.

    def _load(self, prefix: Future[bool] | None) -> Generator[None, None, bool]:
        """Loads as many segments at once as the free blocks hold. False: the prefix has not
        arrived."""
        size = self._parts.side.block_tokens
        sources = [source for source in self._sources if not self._new[source.begin]]
        sources = [] if self._work.plan.ingest else sources
        first = self._work.fill.first
        free = range(round_up(self._front, size), len(self._table) * size)
        while self._has_all and (segments := plan_segments(sources, first, free, size)):
            loads: list[SegmentLoad] = []
            try:
                self._start(segments, loads)
                if not (yield from self._has_prefix(prefix)):
                    return False
                yield from self._wait_for(loads)
            finally:
                loading.stop(loads)
            yield from self._take(loads, segments)
            first = segments[-1].tokens.stop
            free = range(round_up(first, size), free.stop)
        return (yield from self._has_prefix(prefix))

    def _start(self, segments: list[Segment], loads: list[SegmentLoad]) -> None:
        """The last segment first, because the request computes from the front if they are late."""
        loader = self._jobs.loader
        seconds = len(self._all) * self._parts.budget.token_seconds
        deadline = self._parts.load_deadline(loader.bytes_of(segments), seconds)
        for segment in reversed(segments):
            loads.insert(0, loader.start(segment, self._table, deadline))

    def _wait_for(self, loads: list[SegmentLoad]) -> Steps:
        """While loads are late, computes exactly from the front, and removes the loads that are in
        its way. So the time of a slow load goes into quality, as with the loading controller of
        CacheBlend, and a node that hangs costs little."""
        parts = self._parts
        size = parts.side.block_tokens
        front = self._front
        patience = _WAIT_SHARE * (len(self._all) - front) * parts.budget.token_seconds
        late_at = time.monotonic() + patience
        while not parts.ranks.all(not any(load.is_running for load in loads)):
            if not parts.ranks.all(not self._work.hurries or time.monotonic() < late_at):
                first = loads[0].segment
                end = min(first.tokens.start, first.slots.start // size * size)
                if self._front >= end:
                    loading.stop([loads.pop(0)])
                    self._has_all = False
                    continue
                # Short steps at first, because the loads may be about to end.
                step = parts.budget.step_tokens(4 * (self._front - front))
                yield from self._compute_front(min(end, self._front + step))
            yield

    def _take(self, loads: list[SegmentLoad], planned: list[Segment]) -> Steps:
        arrived = self._jobs.loader.arrived(loads, self._table, self._tokens)
        self._has_all &= int(arrived.sum()) == sum(len(segment.tokens) for segment in planned)
        self._loaded |= arrived
        segments = [load.segment for load in loads]
        for segment in segments:
            tokens = slice(segment.tokens.start, segment.tokens.stop)
            self._moved[tokens] = arrived[tokens] & (segment.source.found != segment.source.in_path)
        if segments:
            yield from self._jobs.loader.place(segments, self._table, arrived)

    def _drop_useless_loads(self) -> None:
        """If little has arrived, choosing its repair takes longer than computing it."""
        work = self._work
        loaded = int(self._loaded.sum())
        saved = work.fill.saved_tokens(work.plan, loaded, int(self._moved.sum()))
        if saved < 0 and not (work.plan.is_forced or work.stores):
            self._loaded[:] = False
            self._moved[:] = False

    # The repair.

    def _prompt(self) -> repair.Prompt:
        side = self._parts.side
        return repair.Prompt(
            self._work.plan,
            self._sources,
            self._work.fill.question,
            self._all[self._loaded],
            self._all[self._moved],
            side.block_tokens,
            side.shape.layers,
            side.device,
        )

    def _compute_rest(self, repaired: torch.Tensor) -> Steps:
        todo = ~self._loaded & ~self._done
        todo[repaired] = True
        for gap in self._work.fill.short_gaps() if len(repaired) else ():
            if gap.start > repaired[0]:  # it has seen unrepaired KV
                todo[gap.start : gap.stop] = True
        todo[: self._front] = False
        yield from self._compute(self._all[todo])

    def _compute(self, rows: torch.Tensor, watch: Watcher | None = None) -> Steps:
        if self._meter is not None:
            watch = functools.partial(self._watch_variants, self._meter)
        yield from self._parts.budget.compute(self._tokens, self._table, rows, watch)

    def _watch_variants(self, meter: VariantMeter, seen: Seen) -> None:
        """The meter reads K from the cache, which the layer has not written yet."""
        side = self._parts.side
        self._jobs.store.keep(self._memory, self._row, seen)
        side.write(seen.layer, seen.k, seen.v, side.slots(self._table, seen.positions.cpu()))
        meter.watch(seen)

    def _first_approximate(self, repaired: torch.Tensor) -> int:
        moved = self._all[self._moved]
        return len(self._all) if len(repaired) == len(moved) else int(moved[0])

    def _count(self, repaired: torch.Tensor) -> None:
        outcome = self._outcome
        from_nodes = self._loaded & ~self._new
        outcome.tokens_loaded = int(from_nodes.sum())
        outcome.tokens_repaired = len(repaired)
        outcome.tokens_computed = int((self._in_document & ~from_nodes)[self._work.start :].sum())
        outcome.tokens_kept = outcome.tokens_loaded - int(from_nodes[repaired].sum())
        is_rounded = self._jobs.store.form.is_rounded and int(self._loaded.sum()) > len(repaired)
        outcome.exact = self._first_approximate(repaired) == len(self._all) and not is_rounded

    # For the repair methods.

    def _stored(self, layer: int, plane: int, positions: torch.Tensor) -> torch.Tensor:
        return self._jobs.reader.read(layer, plane, self._own_blocks)[positions - self._work.start]

    def stored_k(self, layer: int, positions: torch.Tensor) -> torch.Tensor:
        k = self._stored(layer, cache_reader.K, positions)
        return latents_of(k, self.stored_v(layer, positions)) if self._parts.side.has_latents else k

    def stored_v(self, layer: int, positions: torch.Tensor) -> torch.Tensor:
        return self._stored(layer, cache_reader.V, positions)

    def compute_others(self, watch: Watcher) -> Steps:
        self._done[self._front :] = ~self._loaded[self._front :]
        yield from self._compute(self._all[self._done], watch)

    def compute_first_layers(self, last_layer: int, watch: Watcher) -> Steps:
        rows = self._all[self._front :]
        yield from self._parts.budget.compute(self._tokens, self._table, rows, watch, last_layer)

    def auxiliary_scores(self) -> Choice:
        task = self._auxiliary
        yield from self._parts.budget.until(lambda: task is None or task.done())
        error = None if task is None else task.exception()
        if not self._parts.ranks.all(error is None):
            raise RuntimeError(f"the auxiliary model has failed: {error!r}")
        return self.sum_over_ranks(torch.zeros(len(self._all)) if task is None else task.result())

    def sum_over_ranks(self, scores: torch.Tensor) -> torch.Tensor:
        return self._parts.ranks.total(scores)
