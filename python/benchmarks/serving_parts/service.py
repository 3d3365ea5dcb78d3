"""What a run of the serving benchmark has measured."""

from __future__ import annotations

import collections
import statistics
from dataclasses import dataclass, field

LATENCIES = ("first token, mean", "first token, p99", "between tokens, mean", "between tokens, p99")
THREADS = ("scheduler", "worker", "lookup", "client", "node")
Figures = dict[str, float]


@dataclass
class Service:
    """What the users of all replicas have got. Times are in seconds."""

    first_tokens: list[float] = field(default_factory=list)  # since the arrival
    gaps: list[float] = field(default_factory=list)  # between tokens
    prefill_tokens: int = 0
    preemptions: int = 0
    cpu: collections.Counter[str] = field(default_factory=collections.Counter)  # by thread
    counters: collections.Counter[str] = field(default_factory=collections.Counter)

    def figures(self) -> Figures:
        figures: Figures = {"prefill tokens": self.prefill_tokens, "preemptions": self.preemptions}
        for name, times in ("first token", self.first_tokens), ("between tokens", self.gaps):
            figures[f"{name}, mean"] = statistics.fmean(times)
            figures[f"{name}, p99"] = statistics.quantiles(times, n=100, method="inclusive")[-1]
        return figures | {thread: self.cpu[thread] for thread in THREADS}
