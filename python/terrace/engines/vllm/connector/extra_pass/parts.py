"""What both kinds of side work use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import terrace
from terrace.engines.core.options import Options
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.extra_pass.jobs import Budget
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.internals.ranks import Ranks
from terrace.engines.vllm.internals.side_pass import SidePass


@dataclass(frozen=True)
class SideParts:
    side: SidePass
    ranks: Ranks
    budget: Budget
    client: terrace.Client
    stream: Callable[[], int]  # on which the engine works now
    options: Options
    statistics: Statistics
    warnings: Warnings
    steps_in_flight: int  # so many steps after a step, vLLM has taken its output

    def load_deadline(self, size: int, compute_seconds: float) -> float:
        """The engine computes meanwhile, so a load may also take as long as computing it."""
        return self.options.load_seconds(size) + compute_seconds
