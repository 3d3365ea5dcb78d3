"""Loads the stored blocks or layer inputs of a prompt while side passes compute its front and its
gaps. Only engines with layer inputs, and those that cannot jump, load like this."""

from __future__ import annotations

import sys
from collections.abc import Callable, Generator, Iterator

import torch

import terrace
from terrace.engines.core.documents.repair import Steps
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.prefill_timer import PrefillSpeed
from terrace.engines.vllm.connector.extra_pass.batches import batch_to_load
from terrace.engines.vllm.connector.extra_pass.jobs import Job
from terrace.engines.vllm.connector.extra_pass.layer_inputs import LayerInputs
from terrace.engines.vllm.connector.extra_pass.parts import SideParts
from terrace.engines.vllm.connector.extra_pass.reference import ReferenceKv
from terrace.engines.vllm.connector.group_cache import GroupCache
from terrace.engines.vllm.connector.metadata import Load
from terrace.planned_load import LoadReport, StoredInputs

# Of computing a token: Q, K and V have a quarter of a multi-head layer's weights. A measurement
# would mostly show the fixed costs of its few tokens.
_PROJECTION_COST = 0.25


class OverlappedLoadJob:
    """Of one request. Positions count blocks."""

    def __init__(
        self,
        parts: SideParts,
        cache: GroupCache,
        inputs: LayerInputs | None,
        checks: Iterator[bool],
        load: Load,
    ) -> None:
        """`checks` says for each load whether its passes are compared with the loaded KV."""
        assert load.overlapped is not None
        self._parts, self._cache, self._inputs, self._checks = parts, cache, inputs, checks
        self._load, self._overlapped, self._size = load, load.overlapped, parts.side.block_tokens
        (self._blocks,), self._computed = load.blocks, load.overlapped.ready
        tokens = parts.budget.step_tokens((len(self._blocks.ids) - self._computed) * self._size)
        self._step = max(1, tokens // self._size)
        self._computed_count = 0  # the blocks before `_computed` may also be loaded ones
        self._ids = self._blocks.ids.tolist()
        self._tokens = torch.frombuffer(load.overlapped.tokens, dtype=torch.int32).long()
        self._table = torch.tensor(self._ids)

    def job(self, may_load: Callable[[Load], bool]) -> Job:
        job = Job(self._load.request, self._ids[self._overlapped.ready :])
        job.steps = self._steps(job, may_load)
        return job

    def _steps(self, job: Job, may_load: Callable[[Load], bool]) -> Steps:
        planned = self._start()
        try:
            ready = yield from self._follow(planned)
        finally:
            self._count(job, planned.finish())
        if not self._parts.ranks.all(may_load(self._load)):
            ready = self._overlapped.ready
        if self._overlapped.ready < self._computed < ready and next(self._checks):
            yield from self._check(ready - 1)
        if not job.failed:
            spared = (len(self._ids) - ready) * self._size
            self._parts.statistics.add("tokens_not_worth_loading", spared * self._parts.ranks.first)
        self._count_hit(ready)
        job.release(ready - self._overlapped.ready)

    def _check(self, block: int) -> Steps:
        """Computes a loaded block again, over the KV that the passes have made. Raises Refusal."""
        ids = self._ids[block : block + 1]
        stored = ReferenceKv(self._parts.side, ids)
        yield from self._run(block, block + 1)
        stored.compare(ids, f"in an extra forward pass at token {block * self._size}")
        stored.put_back()
        self._parts.ranks.all(True)  # raises if the check has failed on another rank

    def _start(self) -> terrace.PlannedLoad:
        parts, split, load = self._parts, self._overlapped, self._load
        parts.client.add_rates(split.rates)
        inputs = None
        if self._inputs is not None:
            place = split.inputs_found.place if split.inputs_found else None
            batch = batch_to_load(self._inputs.cache, load, self._blocks, place)
            speed = split.prompt_tokens / (split.seconds * _PROJECTION_COST) if split.seconds else 0
            inputs = StoredInputs(batch, split.inputs_found, speed)
        batches = [batch_to_load(s, load, self._blocks, load.place) for s in self._cache.shards]
        return terrace.PlannedLoad(
            batches[0],
            split.found,
            ready=self._computed,
            prompt_tokens=split.prompt_tokens,
            step_chunks=self._step,
            inputs=inputs,
            stream=parts.stream(),
            deadline=parts.load_deadline(len(self._ids) * self._cache.block_bytes, split.seconds),
            other_groups=batches[1:],
        )

    def _follow(self, planned: terrace.PlannedLoad) -> Generator[None, None, int]:
        """Each rank has a plan of its own, but all ranks compute together. So they compute from the
        first block that any of them lacks, up to the first that any of them may be loading. Returns
        the number of blocks that all have."""
        parts, size, step = self._parts, self._size, planned.poll()
        while True:
            if step.kind == "project":  # only on a single rank
                assert self._inputs is not None
                yield from parts.budget.spend((step.end - step.first) * size * _PROJECTION_COST)
                self._inputs.project(self._table, step.first, step.end)
                yield from parts.budget.until_device_is_done()
                step = planned.poll()
                continue
            own = [
                max(step.first, self._computed),
                sys.maxsize if step.kind == "done" else step.end,
            ]
            first, end = parts.ranks.least(torch.tensor(own)).tolist()
            if end == sys.maxsize:
                return int(first)
            if first < end:
                yield from self._compute(first, end)
            else:
                yield
            if step.kind == "wait" or (step.kind == "compute" and step.end <= self._computed):
                step = planned.poll()

    def _run(self, first: int, end: int) -> Steps:
        rows = torch.arange(first * self._size, end * self._size)
        yield from self._parts.budget.compute(self._tokens, self._table, rows)

    def _compute(self, first: int, end: int) -> Steps:
        yield from self._run(first, end)
        self._parts.statistics.add("tokens_computed_beside_loads", (end - first) * self._size)
        self._computed = end
        self._computed_count += end - first

    def _count_hit(self, ready: int) -> None:
        """The loaded blocks count as the last ones before `ready`. Without gaps, they are."""
        split = self._overlapped
        hits = HitCounter(self._parts.statistics.add, counts=self._parts.ranks.first)
        hits.speed = PrefillSpeed(split.seconds / split.prompt_tokens, pair_seconds=0)
        first = split.ready + self._computed_count
        tokens = range(first * self._size, ready * self._size)
        hits.count(split.found.tier_masks, self._size, tokens)

    def _count(self, job: Job, report: LoadReport) -> None:
        statistics = self._parts.statistics
        statistics.add("blocks_loaded", report.loaded)
        statistics.add("blocks_loaded_as_inputs", report.from_inputs)
        # A block can be given up several times.
        failed = min(report.given_up, len(job.blocks) - report.loaded)
        statistics.add("blocks_load_failed", failed)
        statistics.add("bytes_loaded", report.bytes)
        statistics.add("load_seconds", report.seconds)
        if self._inputs is not None:
            self._inputs.pay = report.inputs_pay
        if report.error:
            job.failed = True
            self._parts.warnings.warn(report.error)
