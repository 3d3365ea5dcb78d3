"""The connector's counters in vLLM's own log and /metrics."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from prometheus_client import Counter

from terrace.engines.core.counters import COUNTERS
from terrace.engines.vllm.internals.interface import PrometheusMetrics, Stats

# name in the statistics -> name in those of a worker's client
OF_CLIENT = {
    "bytes_gpu_direct": "bytes_gpu_direct",
    "device_fallbacks": "device_fallbacks",
    "blocks_saved_as_parts": "chunks_coded",
    "blocks_loaded_from_parts": "chunks_exact",
    "blocks_loaded_hot": "chunks_hot",
    "cold_parts_missing": "cold_missing",
    "cold_parts_foreign": "cold_foreign",
}


@dataclass
class Statistics(Stats):  # type: ignore[misc]
    """Counts since the last report. They cross processes as a dictionary."""

    data: dict[str, Any] = field(default_factory=dict)

    def add(self, name: str, count: float = 1) -> None:
        if count:
            self.data[name] = self.data.get(name, 0) + count

    def add_error(self) -> None:
        self.add("unexpected_errors")

    def take(self) -> Statistics | None:
        """The counts so far, which then begin again. None: nothing happened."""
        if not self.data:
            return None
        data, self.data = self.data, {}
        return Statistics(data=data)

    def reset(self) -> None:
        self.data = {}

    def is_empty(self) -> bool:
        return not self.data

    def aggregate(self, other: Statistics) -> Statistics:
        for name, count in other.data.items():
            self.add(name, count)
        return self

    def reduce(self) -> dict[str, int | float]:
        return {name: round(count, 3) for name, count in self.data.items()}


class PrometheusCounters(PrometheusMetrics):  # type: ignore[misc]
    """vllm:terrace_..., one time series for each engine."""

    def __init__(
        self, vllm_config: Any, metric_types: Any, labelnames: Any, per_engine_labelvalues: Any
    ) -> None:
        types, labels, engines = metric_types, labelnames, per_engine_labelvalues
        super().__init__(vllm_config, types, labels, engines)
        self._counters = {}
        for name, text in COUNTERS.items():
            counter = types[Counter](
                name=f"vllm:terrace_{name}", documentation=text, labelnames=labels
            )
            self._counters[name] = {
                engine: counter.labels(*values) for engine, values in engines.items()
            }

    def observe(self, transfer_stats_data: dict[str, Any], engine_idx: int = 0) -> None:
        for name, count in transfer_stats_data.items():
            self._counters[name][engine_idx].inc(count)
