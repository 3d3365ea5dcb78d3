"""Loads the stored blocks of a prompt while side passes compute its front and its gaps."""

from __future__ import annotations

import sys
from collections.abc import Generator

import torch

import terrace
from terrace.engines.documents.repair import Steps
from terrace.engines.vllm_connector.messages import Load
from terrace.engines.vllm_connector.side.jobs import Job
from terrace.engines.vllm_connector.side.layer_inputs import LayerInputs
from terrace.engines.vllm_connector.side.parts import SideParts
from terrace.engines.vllm_connector.worker_setup import GroupCache
from terrace.planned_load import LoadReport, StoredInputs

# Of computing a token: Q, K and V have a quarter of a multi-head layer's weights. A measurement
# would mostly show the fixed costs of its few tokens.
_PROJECTION_COST = 0.25


class SplitLoad:
    def __init__(self, parts: SideParts, kv: GroupCache, inputs: LayerInputs | None) -> None:
        self._parts, self._kv, self._inputs = parts, kv, inputs

    def job(self, load: Load) -> Job:
        assert load.split is not None
        job = Job(load.request, load.blocks[0].ids[load.split.ready :])
        job.steps = self._steps(job, load)
        return job

    def _start(self, load: Load) -> terrace.PlannedLoad:
        parts, split, (blocks,) = self._parts, load.split, load.blocks
        assert split is not None
        parts.client.add_rates(split.rates)
        inputs = None
        if self._inputs is not None:
            place = split.inputs_found.place if split.inputs_found else None
            batch = self._inputs.cache.batch(blocks, load.subject, place)
            speed = split.prompt_tokens / (split.seconds * _PROJECTION_COST) if split.seconds else 0
            inputs = StoredInputs(batch, split.inputs_found, speed)
        step = parts.budget.step_tokens(len(split.tokens) - split.ready * parts.side.block_tokens)
        return terrace.PlannedLoad(
            self._kv.batch(blocks, load.subject, load.place),
            split.found,
            ready=split.ready,
            prompt_tokens=split.prompt_tokens,
            step_chunks=max(1, step // parts.side.block_tokens),
            inputs=inputs,
            stream=parts.stream(),
            deadline=parts.load_deadline(len(blocks.ids) * self._kv.block_bytes, split.seconds),
        )

    def _steps(self, job: Job, load: Load) -> Steps:
        assert load.split is not None
        tokens, table = torch.tensor(load.split.tokens), torch.tensor(load.blocks[0].ids)
        planned = self._start(load)
        try:
            ready = yield from self._follow(planned, tokens, table)
        finally:
            self._count(job, planned.finish())
        job.release(ready - load.split.ready)

    def _follow(
        self, planned: terrace.PlannedLoad, tokens: torch.Tensor, table: torch.Tensor
    ) -> Generator[None, None, int]:
        """Each rank has a plan of its own, but all ranks compute together. So they compute from the
        first block that any of them lacks, up to the first that any of them may be loading. Returns
        the number of blocks that all have."""
        parts, size = self._parts, self._parts.side.block_tokens
        step, computed = planned.poll(), 0
        while True:
            if step.kind == "project":  # only on a single rank
                assert self._inputs is not None
                yield from parts.budget.spend((step.end - step.first) * size * _PROJECTION_COST)
                self._inputs.project(table, step.first, step.end)
                yield from parts.budget.until_device_is_done()
                step = planned.poll()
                continue
            own = [max(step.first, computed), sys.maxsize if step.kind == "done" else step.end]
            first, end = parts.ranks.least(torch.tensor(own)).tolist()
            if end == sys.maxsize:
                return int(first)
            if first < end:
                yield from parts.budget.compute(
                    tokens, table, torch.arange(first * size, end * size)
                )
                parts.statistics.add("tokens_computed_beside_loads", (end - first) * size)
                computed = end
            else:
                yield
            if step.kind == "wait" or (step.kind == "compute" and step.end <= computed):
                step = planned.poll()

    def _count(self, job: Job, report: LoadReport) -> None:
        statistics = self._parts.statistics
        statistics.add("blocks_loaded", report.loaded)
        statistics.add("blocks_loaded_as_inputs", report.from_inputs)
        # A block can be given up several times.
        statistics.add("blocks_load_failed", min(report.given_up, len(job.blocks) - report.loaded))
        statistics.add("bytes_loaded", report.bytes)
        statistics.add("load_seconds", report.seconds)
        if self._inputs is not None:
            self._inputs.pay = report.inputs_pay
        if report.error:
            job.failed = True
            self._parts.warnings.warn(report.error)
