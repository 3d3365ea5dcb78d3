"""The scheduler's part in the probation of side passes. All methods run on its thread.

vLLM's own runner must compute the KV that a side pass is compared with. So the connector gives vLLM
a short request of its own, the trial. worker/extra_passes.py has the workers' part.
"""

from __future__ import annotations

import random
import time
import uuid
from collections.abc import Sequence

from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.vllm.connector.metadata import (
    TRIAL_BLOCKS,
    Abilities,
    ConnectorMetadata,
    Trial,
    WorkerMetadata,
)
from terrace.engines.vllm.internals import needs
from terrace.engines.vllm.internals import scheduler as vllm
from terrace.engines.vllm.internals.blocks import ids_of

_PATIENCE_SECONDS = 60.0  # of requests. A first pass may compile kernels
_TRIALS_MAX = 64  # two are needed; a reset, a pause or new weights end one early


class Probation:
    def __init__(self, engine: vllm.Scheduler, features: Features, *, at_start: bool) -> None:
        """`at_start`: the options ask for side passes. Otherwise ask() does."""
        self._engine, self._features = engine, features
        self._at_start = self._asked = at_start
        self.is_over = False  # the features that are still on have passed
        self.doubts_engine = False  # side passes have run, and may have changed what vLLM computes
        self.request = ""  # the id of the trial that vLLM has
        self._tokens: list[int] = []
        self._trials = self._unreported_step = 0
        self._patient_until = 0.0

    def ask(self) -> None:
        self._asked = True

    def _wanted(self) -> frozenset[str]:
        return frozenset(filter(self._features.__contains__, needs.OF_SIDE_PASS))

    @property
    def is_running(self) -> bool:
        has_use = bool(self._wanted()) or (self.doubts_engine and CACHE in self._features)
        return self._asked and not self.is_over and has_use

    def holds(self, *, has_documents: bool) -> bool:
        """Whether a request waits for the end of the probation."""
        if not ((has_documents or self._at_start) and self.is_running):
            return False
        now = time.monotonic()
        self._patient_until = self._patient_until or now + _PATIENCE_SECONDS
        return now < self._patient_until

    def plan(self, metadata: ConnectorMetadata, step: vllm.Step) -> None:
        """Adds the trial to the step that completes its KV."""
        if (tokens := step.scheduled.get(self.request)) is None:
            return
        with self._features.off_if_it_fails(*needs.OF_SIDE_PASS):
            if step.computed()[self.request] + tokens == len(self._tokens) and self.is_running:
                table = ids_of(self._engine.blocks.tables(self.request)[0][:TRIAL_BLOCKS])
                metadata.trial = Trial(self._tokens, table, self._wanted())
                self._unreported_step, self.doubts_engine = metadata.step, True

    def take(self, reports: Sequence[WorkerMetadata]) -> list[Abilities]:
        """Takes the reports of all workers on one step, after their features. Returns their
        abilities if the probation has just ended."""
        if not self.is_running or reports[0].step < self._unreported_step:
            return []
        abilities = [report.abilities for report in reports if report.abilities]
        if abilities:
            self.is_over, self.doubts_engine = True, False
        elif not self.request:
            lost = [CACHE] if self.doubts_engine else needs.OF_SIDE_PASS
            with self._features.off_if_it_fails(*lost):
                self._add_trial()
        return abilities

    def _add_trial(self) -> None:
        if self._engine.is_paused():
            return
        self._trials += 1
        if self._trials > _TRIALS_MAX:
            raise Refusal(
                f"{_TRIALS_MAX} trials of the extra forward passes have ended without a result"
            )
        count = TRIAL_BLOCKS * self._engine.rules[0].block_tokens
        self._tokens = random.Random(1).choices(range(self._engine.vocabulary()), k=count)
        self.request = f"terrace-trial-{uuid.uuid4().hex}"
        self._engine.add_own_request(self.request, self._tokens)

    def ended(self, request_id: str) -> None:
        if request_id == self.request:
            self.request = ""

    def cancel(self) -> None:
        """Frees the blocks of the trial. A later step repeats it."""
        self._patient_until = 0.0  # the engine may sleep now
        if self.request:
            self._engine.abort_if_running(self.request)
