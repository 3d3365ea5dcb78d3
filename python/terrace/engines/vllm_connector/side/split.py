"""Loads the stored blocks of a prompt while side passes compute its front and its gaps."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator

import torch

import terrace
from terrace.engines.documents.repair import Steps
from terrace.engines.vllm_connector.group_cache import GroupCache, Transfer
from terrace.engines.vllm_connector.messages import Load
from terrace.engines.vllm_connector.side.jobs import Job
from terrace.engines.vllm_connector.side.layer_inputs import LayerInputs
from terrace.engines.vllm_connector.side.parts import SideParts
from terrace.engines.vllm_connector.side.window_load import WindowLoad
from terrace.planned_load import LoadReport, StoredInputs

# Of computing a token: Q, K and V have a quarter of a multi-head layer's weights. A measurement
# would mostly show the fixed costs of its few tokens.
_PROJECTION_COST = 0.25
_WAIT_SHARE = 0.06  # of the time to compute the prompt, as in client/plan/load_schedule.h


class SplitLoad:
    def __init__(
        self, parts: SideParts, groups: dict[int, GroupCache], inputs: LayerInputs | None
    ) -> None:
        self._parts, self._groups, self._inputs = parts, groups, inputs

    def job(self, load: Load, may_load: Callable[[Load], bool]) -> Job:
        return _Split(self._parts, self._groups, self._inputs, load).job(may_load)


class _Split:
    """Of one request. Positions count the blocks of full attention."""

    def __init__(
        self,
        parts: SideParts,
        groups: dict[int, GroupCache],
        inputs: LayerInputs | None,
        load: Load,
    ) -> None:
        assert load.split is not None
        self._parts, self._groups, self._inputs = parts, groups, inputs
        self._load, self._split, self._size = load, load.split, parts.side.block_tokens
        self._full = [each for each in load.blocks if each.group not in load.split.side.windows]
        self._end, self._computed = len(self._full[0].ids), load.split.ready
        tokens = parts.budget.step_tokens((self._end - self._computed) * self._size)
        self._step = max(1, tokens // self._size)
        self._tokens = torch.tensor(load.split.tokens)
        tables = list(map(torch.tensor, load.split.side.tables))
        self._tables = torch.nn.utils.rnn.pad_sequence(tables, batch_first=True)

    def job(self, may_load: Callable[[Load], bool]) -> Job:
        blocks = self._full[0].ids[self._split.ready :]
        job = Job(self._load.request, blocks, keeps_prefix=self._load.keeps_prefix)
        job.steps = self._steps(job, may_load)
        return job

    def _steps(self, job: Job, may_load: Callable[[Load], bool]) -> Steps:
        load, split = self._load, self._split
        windows = [each for each in load.blocks if each.group in split.side.windows]
        transfer = Transfer.of_load(self._groups, load, windows)
        self._windows = WindowLoad(self._parts, transfer, split.seconds)
        try:
            # The plan would take its wait behind the windows for a node that hangs.
            while windows and split.slow and not self._parts.ranks.all(self._windows.ended):
                yield from self._compute_next(max(1, self._step // 2))
            planned = self._start()
            try:
                ready = yield from self._follow(planned)
            finally:
                self._count(job, planned.finish())
            if not load.keeps_prefix:
                yield from self._complete(ready)
                ready = self._end
        finally:
            job.failed |= self._windows.finish()
        # Only now, because a side pass may have read the files of the adapter.
        job.release(ready - split.ready if self._parts.ranks.all(may_load(load)) else 0)

    def _start(self) -> terrace.PlannedLoad:
        parts, split, load = self._parts, self._split, self._load
        parts.client.add_rates(split.rates)
        inputs = None
        if self._inputs is not None:
            place = split.inputs_found.place if split.inputs_found else None
            batch = self._inputs.cache.batch(self._full[0], load.subject, place)
            speed = split.prompt_tokens / (split.seconds * _PROJECTION_COST) if split.seconds else 0
            inputs = StoredInputs(batch, split.inputs_found, speed)
        transfer = Transfer.of_load(self._groups, load, self._full)
        return terrace.PlannedLoad(
            transfer.batches[0],
            split.found,
            ready=self._computed,
            prompt_tokens=split.prompt_tokens,
            step_chunks=self._step,
            inputs=inputs,
            stream=parts.stream(),
            deadline=parts.load_deadline(transfer.bytes, split.seconds),
            other_groups=transfer.batches[1:],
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
                self._inputs.project(self._tables[0], step.first, step.end)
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

    def _compute(self, first: int, end: int) -> Steps:
        side = self._split.side
        if side.windows:  # loaded blocks have no window from which a pass could continue
            first = self._computed
        for rows in torch.arange(first * self._size, end * self._size).split(side.pass_tokens):
            if rows[-1] >= side.windows_begin:
                self._windows.stop()  # it would write to the same blocks
            yield from self._parts.budget.compute(
                self._tokens, self._tables, rows, lora=self._split.lora
            )
        self._parts.statistics.add("tokens_computed_beside_loads", (end - first) * self._size)
        self._computed = end

    def _compute_next(self, blocks: int) -> Steps:
        yield from self._compute(self._computed, min(self._computed + blocks, self._end))

    def _complete(self, ready: int) -> Steps:
        """With several groups vLLM takes all blocks or none. So the passes go on until the windows
        have arrived, or are computed."""
        if ready < self._end:
            yield from self._compute(ready, self._end)
        ranks, until = self._parts.ranks, time.monotonic() + _WAIT_SHARE * self._split.seconds
        while self._computed < self._end and not ranks.all(self._windows.arrived):
            if ranks.all(time.monotonic() < until):
                yield
            else:
                yield from self._compute_next(self._step)

    def _count(self, job: Job, report: LoadReport) -> None:
        statistics, groups = self._parts.statistics, len(self._full)
        statistics.add("blocks_loaded", report.loaded * groups)
        statistics.add("blocks_loaded_as_inputs", report.from_inputs)
        # A block can be given up several times.
        failed = min(report.given_up, len(job.blocks) - report.loaded)
        statistics.add("blocks_load_failed", failed * groups)
        statistics.add("bytes_loaded", report.bytes)
        statistics.add("load_seconds", report.seconds)
        if self._inputs is not None:
            self._inputs.pay = report.inputs_pay
        if report.error:
            job.failed = True
            self._parts.warnings.warn(report.error)
