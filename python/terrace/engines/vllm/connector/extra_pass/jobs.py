"""Shares a budget of tokens among the requests that need side passes, in each step of vLLM."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass, field

import torch

from terrace.engines.core.documents.repair import Steps, Watcher
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.extra_pass.device import Device
from terrace.engines.vllm.connector.metadata import DocumentOutcome
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.internals.ranks import Ranks, Stopped, Vote
from terrace.engines.vllm.internals.side_pass import SidePass

log = logging.getLogger(f"vllm.{__name__}")

# A run reads all earlier KV for itself, as a decoding request does. That costs so many tokens.
_RUN_COST = 1
_SAMPLE_TOKENS_MIN = 64  # of a pass that measures the speed
# The weight of a slower sample. A faster one counts whole, because fixed costs only add time.
_SLOWER_SAMPLE = 0.3


@dataclass(eq=False)
class Job:
    """The work for one request. Its generator yields whenever it waits for a node or for budget."""

    request: str
    blocks: list[int]  # that the job must fill, first to last
    steps: Steps = field(init=False)
    released: bool = False  # the request may run; the job may still be saving
    filled: int = 0  # of the blocks; vLLM computes the others
    failed: bool = False  # a node has lost blocks, or is lost
    outcome: DocumentOutcome | None = None

    def release(self, filled: int) -> None:
        self.released, self.filled = True, filled

    def abandon(self, why: str) -> None:
        """Ends the job. vLLM computes its request, unless that runs already."""
        self.steps.close()
        if self.outcome is not None and not self.released:
            self.outcome = DocumentOutcome(self.outcome.exact, error=why)
        self.released = True


class Budget:
    """Runs the passes of jobs. Every rank has the same budget, and makes the same calls."""

    def __init__(self, side: SidePass, ranks: Ranks, device: Device, token_seconds: float) -> None:
        self._side, self._ranks, self._device = side, ranks, device
        self._left = self._whole = 0.0
        self.token_seconds = token_seconds  # measured
        # A prompt has about eight steps, but smaller ones than this would not keep the device busy.
        self._step_tokens_min = 64 if side.device.type == "cpu" else 512
        self._pass_tokens = 0  # of the pass that is being enqueued

    def recover(self, *, lacked_memory: bool) -> None:
        """After a failure, which each rank has met at another line. vLLM has measured the memory
        only of its own, compiled passes."""
        side, failed, self._left, self._pass_tokens = self._side, self._pass_tokens, 0.0, 0
        own = max(failed // 2, side.block_tokens) if failed and lacked_memory else side.tokens_max
        if (agreed := int(self._ranks.least(torch.tensor([own])))) < side.tokens_max:
            side.tokens_max = agreed
            log.warning(
                "Terrace: for lack of memory, an extra forward pass now has at most %d tokens",
                agreed,
            )

    def renew(self, tokens: int) -> None:
        self._left = self._whole = tokens

    def step_tokens(self, prompt_tokens: int) -> int:
        """How many tokens to compute before looking again at what has arrived."""
        return min(max(prompt_tokens // 8, self._step_tokens_min), self._side.tokens_max)

    def spend(self, tokens: float) -> Steps:
        """Waits for a step with room for work that takes as long as computing so many tokens."""
        while self._left < min(tokens, self._whole):
            yield
        self._left -= tokens

    def until(self, holds: Callable[[], bool]) -> Steps:
        """Waits until it holds on all ranks."""
        while not self._ranks.all(holds()):
            yield

    def until_device_is_done(self) -> Steps:
        """With the work so far. vLLM's step goes on meanwhile."""
        yield from self.until(self._device.event().query)

    def compute(
        self,
        tokens: torch.Tensor,
        table: torch.Tensor,
        rows: torch.Tensor,
        watch: Watcher | None = None,
        last_layer: int | None = None,
    ) -> Steps:
        """SidePass.run() for any number of rows. Ends when the device is done."""
        side = self._side
        share = 1.0 if last_layer is None else (last_layer + 1) / side.shape.layers
        while len(rows):
            some = rows[: side.tokens_max]
            runs = side.run_numbers(some)
            costs = (torch.arange(1, len(some) + 1) + runs * _RUN_COST)[
                runs < side.runs_max
            ] * share
            while self._left < min(float(costs[-1]), self._whole / 2):  # no small rest of a budget
                yield
            count = self._pass_tokens = max(1, int((costs <= self._left).sum()))
            began = self._device.event()
            side.run(tokens, table, rows[:count], watch, last_layer)
            ended, self._pass_tokens = self._device.event(), 0
            self._left -= float(costs[count - 1])
            yield from self.until(ended.query)
            if last_layer is None and count >= _SAMPLE_TOKENS_MIN:
                seconds = began.elapsed_time(ended) / 1000
                change = seconds / float(costs[count - 1]) - self.token_seconds
                self.token_seconds += min(change, _SLOWER_SAMPLE * change)
            rows = rows[count:]


class Jobs:
    """Runs jobs in the order of their arrival."""

    def __init__(self, side: SidePass, budget: Budget, statistics: Statistics) -> None:
        self._jobs: list[Job] = []
        self._side, self._budget, self._statistics = side, budget, statistics
        self.refusal = ""  # why no side pass may run any more. All ranks have one, or none
        self._warnings = Warnings(log)

    def __bool__(self) -> bool:
        return bool(self._jobs)

    def add(self, job: Job) -> None:
        self._jobs.append(job)

    def advance(self, ended_requests: Collection[str], *, outdated: bool) -> list[Job]:
        """Gives each job a turn. `outdated`: the weights have changed, so all jobs end. Returns
        those whose requests may run now."""
        released = []
        for job in list(self._jobs):
            before = job.released
            if self.refusal:
                job.abandon(self.refusal)
                self._jobs.remove(job)
            elif outdated or (job.request in ended_requests and not before):
                job.abandon("the engine's weights have changed" if outdated else "it was cancelled")
                self._jobs.remove(job)
            elif not self._turn(job):
                self._jobs.remove(job)
            if job.released and not before:
                released.append(job)
        return released

    def _turn(self, job: Job) -> bool:
        """False: the job has ended."""
        before = job.released, job.filled
        try:
            with self._side.guarded():
                return next(job.steps, job) is not job
        except Stopped as error:
            self._statistics.add_error()
            self._warnings.log(
                f"an extra forward pass has failed, so vLLM computes its request: {error}"
            )
            if error.vote is Vote.REFUSED:
                self.refusal = str(error)
            self._budget.recover(lacked_memory=error.vote is Vote.NO_MEMORY)
            job.released, job.filled = before
            job.abandon(f"the extra forward pass has failed: {error}")
            return False

    def close(self) -> None:
        self.advance((), outdated=True)
