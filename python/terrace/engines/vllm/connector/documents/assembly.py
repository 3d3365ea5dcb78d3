"""Makes the KV of one request from stored documents and side passes.

It loads the documents, writes them to their new positions, lets the request's method choose tokens
to repair, and computes those together with all that it has not loaded. It never writes before
`start`, because other requests share those blocks.
"""

from __future__ import annotations

import functools
import itertools
import time
from collections.abc import Generator, Iterable

import torch

import terrace
from terrace.engines.core.documents import repair
from terrace.engines.core.documents.auxiliary import AuxiliaryModel
from terrace.engines.core.documents.memory import CHUNK_TOKENS
from terrace.engines.core.documents.repair import Choice, Seen, Steps, Watcher
from terrace.engines.core.documents.variant_meter import VariantMeter
from terrace.engines.vllm.connector.documents.document_store import (
    DocumentSave,
    DocumentStore,
    Staging,
)
from terrace.engines.vllm.connector.extra_pass.jobs import Job
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.extra_pass.placer import Placer
from terrace.engines.vllm.connector.metadata import DocumentOutcome, DocumentWork
from terrace.engines.vllm.connector.wording import with_our_options

# The request waits for its loads for this share of a full prefill. Then it computes meanwhile.
_WAIT_SHARE = 0.06
_PLACING_COST = 1 / 64  # of computing a token
_GAP_TOKENS_MAX = 64  # a longer text between documents is not computed a second time


class DocumentJobs:
    def __init__(
        self,
        parts: SideParts,
        store: DocumentStore,
        placer: Placer,
        auxiliary: AuxiliaryModel | None,
    ) -> None:
        """`auxiliary`: only the first rank has it."""
        self.parts, self.store, self.placer, self.auxiliary = parts, store, placer, auxiliary

    def job(self, work: DocumentWork, *, saves: bool) -> Job:
        job = Job(work.request, work.table[work.start // self.parts.side.block_tokens :])
        # Documents in vLLM's own cache are as an earlier request left them.
        job.outcome = DocumentOutcome(exact=work.start <= work.plan.ranges[0][0])
        job.steps = self._steps(job, work, saves)
        return job

    def _steps(self, job: Job, work: DocumentWork, may_save: bool) -> Steps:
        assert job.outcome is not None
        outcome, ingest = job.outcome, work.plan.ingest
        refusal = "" if may_save else "the engine's weights have changed"
        lengths = [end - begin for begin, end in work.plan.ranges]
        yield from self.store.wait_for_room(lengths)
        with self.store.staging(lengths) as staging:
            saves = yield from _Assembly(self, work, staging, outcome).steps()
            if not ingest:
                job.release(len(job.blocks))
            if saves:
                error = refusal or (yield from self._save(work, staging, saves))
                if error and ingest:
                    outcome.error = f"a document is not stored: {with_our_options(error)}"
        job.release(len(job.blocks))

    def _save(
        self, work: DocumentWork, staging: Staging, saves: list[DocumentSave]
    ) -> Generator[None, None, str]:
        """Returns why a document is not stored; empty: all are. vLLM gives no verdict on a side
        pass, and an ingest stores before its first step. So the job makes vLLM's checks itself."""
        parts = self.parts
        if work.start:  # a step that vLLM has yet to accept may have computed the prefix
            yield from itertools.repeat(None, parts.steps_in_flight)
        if not parts.ranks.all(all(staging.memory.is_finite(each.document) for each in saves)):
            parts.warnings.log("a request stores no document, because its KV has NaN or infinity")
            return "its KV has NaN or infinity"
        durability = work.plan.ingest or "memory"
        for save in saves:
            if error := (yield from self.store.save(staging, save, work.retention, durability)):
                return error
        return ""


class _Assembly:
    """It is the repair.Model of its request. Its masks are by position, and on the CPU."""

    def __init__(
        self, jobs: DocumentJobs, work: DocumentWork, staging: Staging, outcome: DocumentOutcome
    ) -> None:
        self._jobs, self._work, self._staging, self._outcome = jobs, work, staging, outcome
        self._parts, self._memory, self._ranges = jobs.parts, staging.memory, work.plan.ranges
        self._tokens, self._table = torch.tensor(work.tokens), torch.tensor(work.table)
        self._all = torch.arange(len(work.tokens))
        self._row = torch.full_like(self._all, -1)  # in the staging
        for number, (begin, end) in enumerate(self._ranges):
            self._row[begin:end] = self._memory.rows(number).start + torch.arange(end - begin)
        self._device_row = self._parts.side.on_device(self._row)
        self._front = work.start  # the cache has all tokens before it
        self._loaded = torch.zeros(len(self._all), dtype=torch.bool)
        self._moved = torch.zeros_like(self._loaded)
        self._done = torch.zeros_like(self._loaded)  # computed by compute_others()
        self._saves: list[DocumentSave] = []
        self._keeps = False  # the staging gets what the passes compute, for saves
        self._meter: VariantMeter | None = None
        self._auxiliary = None
        if jobs.auxiliary is not None and work.plan.method == "cacheclip":
            self._auxiliary = jobs.auxiliary.score(work.tokens, self._ranges[-1][1])

    def steps(self) -> Generator[None, None, list[DocumentSave]]:
        """Returns what is worth storing."""
        try:
            began, loads = time.monotonic(), self._start_loads()
            yield from self._compute_alone()
            late = yield from self._wait_for(loads, began)
            complete = self._take(loads)
            if self._work.plan.ingest:
                self._confirm(loads, complete)
            yield from self._place()
            # After a failed or late load, a save would only wait for the same node.
            stores = self._work.may_store and complete and not late
            wanted = self._unstored() if stores else []
            repaired = yield from repair.choose(self._prompt(), self)
            yield from self._compute_rest(repaired)
            self._add_path_saves(wanted, exact_until=self._first_approximate(repaired))
        finally:
            if self._auxiliary is not None:
                self._auxiliary.cancel()
        self._count(repaired)
        for save in self._saves:
            begin, end = self._ranges[save.document]
            self._memory.seal(save.document, self._work.tokens[begin:end])
        return self._saves

    def _stores_alone(self, number: int) -> bool:
        plan, source = self._work.plan, self._work.sources[number]
        missing = plan.store and not source.whole and plan.method != "cachecraft"
        return missing and self._work.start <= plan.prefix

    def _start_loads(self) -> dict[int, terrace.Operation | None]:
        """The last document first, because the request computes from the front if they are late."""
        seconds = len(self._all) * self._parts.budget.token_seconds
        return {
            number: self._jobs.store.load(
                self._staging, number, source.found, source.found_place, seconds
            )
            for number, source in reversed(list(enumerate(self._work.sources)))
            if source.found is not None
            and self._ranges[number][1] > self._front
            and not self._stores_alone(number)
        }

    def _compute_front(self, end: int) -> Steps:
        rows, self._front = self._all[self._front : end], max(self._front, end)
        yield from self._parts.budget.compute(self._tokens, self._table, rows)

    def _compute_alone(self) -> Steps:
        """Computes missing documents directly behind the shared prefix, one after the other in the
        same blocks. Then they count as loaded."""
        prefix = self._work.plan.prefix
        for number in filter(self._stores_alone, range(len(self._ranges))):
            (begin, end), source = self._ranges[number], self._work.sources[number]
            yield from self._compute_front(prefix)
            tokens = torch.cat([self._tokens[:prefix], self._tokens[begin:end]])
            rows = self._device_row[begin - prefix :]
            yield from self._parts.budget.compute(
                tokens, self._table, self._all[prefix : len(tokens)],
                functools.partial(self._keep, rows),
            )  # fmt: skip
            self._loaded[begin:end], self._moved[begin:end] = True, source.alone != source.in_path
            self._outcome.tokens_computed += end - begin
            self._saves.append(DocumentSave(number, source.alone, source.alone_place))

    def _wait_for(
        self, loads: dict[int, terrace.Operation | None], began: float
    ) -> Generator[None, None, bool]:
        """While loads are late, computes exactly from the front. So the time of a slow load goes
        into quality, as with the loading controller of CacheBlend, and a node that hangs costs
        little. Returns whether that happened."""
        parts, front = self._parts, self._front
        patience = _WAIT_SHARE * (len(self._all) - self._front) * parts.budget.token_seconds
        while True:
            ends = [self._ranges[i][1] for i, load in loads.items() if load and not load.done]
            overdue = self._work.hurries and time.monotonic() - began > patience
            last, hurry = (
                -parts.ranks.least(-torch.tensor([max(ends, default=0), overdue]))
            ).tolist()
            if last <= self._front:
                self._staging.stop()
                return self._front > front
            if hurry:  # short steps at first, because the loads may be about to end
                step = parts.budget.step_tokens(4 * (self._front - front))
                yield from self._compute_front(min(last, self._front + step))
            yield

    def _take(self, loads: dict[int, terrace.Operation | None]) -> bool:
        """Marks the tokens that all ranks have. False: a chunk that was found is not there."""
        arrived = torch.zeros(len(self._all), dtype=torch.uint8)
        for number, load in loads.items():
            if load is not None:
                (begin, end), result = self._ranges[number], load.wait()
                good = (torch.tensor(result.codes.tolist()) == 0).repeat_interleave(CHUNK_TOKENS)
                ids = self._memory.token_ids[self._memory.rows(number)].cpu()
                arrived[begin:end] = good[: end - begin] & (ids == self._tokens[begin:end])
                self._parts.statistics.add("bytes_loaded", result.bytes)
        arrived, complete = self._parts.ranks.least(arrived).bool(), True
        for number in loads:
            (begin, end), source = self._ranges[number], self._work.sources[number]
            self._loaded[begin:end] = arrived[begin:end]
            self._moved[begin:end] = arrived[begin:end] & (source.found != source.in_path)
            complete &= bool(arrived[begin:end].all()) or not source.whole
        self._outcome.tokens_loaded = int(arrived[self._front :].sum())
        self._loaded[: self._front] = self._moved[: self._front] = False
        return complete

    def _confirm(self, loads: Iterable[int], complete: bool) -> None:
        """An ingest also answers for the documents that the nodes had already."""
        if not complete:
            self._outcome.error = "a document is not stored: its node has lost it, or is lost"
        elif self._work.plan.ingest != "memory":  # such a put moves no bytes
            for number in loads:
                source = self._work.sources[number]
                self._saves.append(DocumentSave(number, source.alone, source.alone_place))

    def _place(self) -> Steps:
        side, loaded = self._parts.side, self._all[self._loaded]
        cuts = ((loaded.diff() > 1) | (self._row[loaded].diff() > 1)).nonzero()[:, 0] + 1
        for run in loaded.tensor_split(cuts) if len(loaded) else ():
            yield from self._parts.budget.spend(len(run) * _PLACING_COST)
            kv = self._memory.kv.narrow(2, int(self._row[run[0]]), len(run))
            self._jobs.placer.place(kv, side.on_device(run), side.slots(self._table, run))

    def _unstored(self) -> list[int]:
        """The documents that may become nodes of the knowledge tree, or variants. From now on the
        staging keeps their KV."""
        if self._front > self._ranges[0][0] or not self._work.plan.uses_tree:
            return []
        sources, stored_alone = self._work.sources, {save.name for save in self._saves}
        wanted = [
            number
            for number, source in enumerate(sources)
            if not (source.whole and source.found == source.in_path)
            and source.in_path not in stored_alone
            and not self._moved[slice(*self._ranges[number])].any()
        ]
        self._keeps = bool(wanted)
        if variants := [number for number in wanted if sources[number].free_slot is not None]:
            known = self._parts.side.on_device(self._all[self._row >= 0])
            self._meter = VariantMeter(self._ranges, variants, known, self)
        return wanted

    def _prompt(self) -> repair.Prompt:
        side, work = self._parts.side, self._work
        return repair.Prompt(
            work.plan, work.sources, self._all[self._loaded], self._all[self._moved],
            side.block_tokens, side.shape.layers, side.device,
        )  # fmt: skip

    def _compute_rest(self, repaired: torch.Tensor) -> Steps:
        todo = ~self._loaded & ~self._done
        todo[repaired] = True
        if len(repaired):  # the question and the separators have seen unrepaired KV
            begins = [begin for begin, _ in self._ranges[1:]] + [len(self._all)]
            for (_, first), end in zip(self._ranges, begins, strict=True):
                if first > repaired[0] and (end - first <= _GAP_TOKENS_MAX or end == len(todo)):
                    todo[first:end] = True
        todo[: self._front] = False
        yield from self._compute(self._all[todo])

    def _compute(self, rows: torch.Tensor, watch: Watcher | None = None) -> Steps:
        kept = self._parts.side.on_device(torch.where(self._loaded, -1, self._row))

        def watch_all(seen: Seen) -> None:
            if self._keeps:
                self._keep(kept, seen)
            if self._meter is not None:
                self._meter.watch(seen)
            if watch is not None:
                watch(seen)

        watches = self._keeps or watch is not None
        budget = self._parts.budget
        yield from budget.compute(self._tokens, self._table, rows, watch_all if watches else None)

    def _keep(self, row_of: torch.Tensor, seen: Seen) -> None:
        """`row_of`: for each position, its row in the staging or -1."""
        rows = row_of[seen.positions]
        k, v = self._memory.kv[seen.layer]
        k[rows[rows >= 0]], v[rows[rows >= 0]] = seen.plain_k[rows >= 0], seen.v[rows >= 0]

    def _first_approximate(self, repaired: torch.Tensor) -> int:
        moved = self._all[self._moved]
        return len(self._all) if len(repaired) == len(moved) else int(moved[0])

    def _add_path_saves(self, wanted: list[int], exact_until: int) -> None:
        sources = self._work.sources
        for number in wanted:
            source, exact = sources[number], self._ranges[number][1] <= exact_until
            name = source.in_path if exact else source.in_moved_path
            if self._meter is not None and source.free_slot is not None:
                self._outcome.variants[number] = self._meter.variant(number, name, sources)
            elif not exact:
                continue
            parent = sources[number - 1].in_path if number and exact else None
            self._saves.append(DocumentSave(number, name, source.path_place, parent))

    def _count(self, repaired: torch.Tensor) -> None:
        outcome = self._outcome
        outcome.tokens_repaired = len(repaired)
        outcome.tokens_computed += int((~self._loaded & (self._row >= 0))[self._work.start :].sum())
        outcome.exact &= self._first_approximate(repaired) == len(self._all)

    # For the repair methods.

    def stored_k(self, layer: int, positions: torch.Tensor) -> torch.Tensor:
        plain = self._memory.kv[layer, 0][self._device_row[positions]]
        return self._parts.side.rotated(layer, plain, positions)

    def stored_v(self, layer: int, positions: torch.Tensor) -> torch.Tensor:
        return self._memory.kv[layer, 1][self._device_row[positions]]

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
