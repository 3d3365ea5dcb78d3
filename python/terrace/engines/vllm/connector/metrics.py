"""The connector's metrics in vLLM's own log and /metrics."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from prometheus_client import Counter, Gauge

from terrace.engines.core.counters import COUNTERS, GAUGES, TIER_COUNTERS
from terrace.engines.core.hit_counter import name_in_tier
from terrace.engines.vllm.internals.interface import PrometheusMetrics, Stats
from terrace.operation import TIERS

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
    """Counts since the last report, and new values of gauges. They cross processes as a dict."""

    data: dict[str, Any] = field(default_factory=dict)

    def add(self, name: str, count: float = 1) -> None:
        if count:
            self.data[name] = self.data.get(name, 0) + count

    def set_gauge(self, name: str, value: float) -> None:
        self.data[name] = value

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
            (self.set_gauge if name in GAUGES else self.add)(name, count)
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

        def declare(kind: Any, name: str, text: str, *own_labels: str, **options: str) -> Any:
            name, labelnames = f"vllm:terrace_{name}", [*labels, *own_labels]
            return types[kind](name=name, documentation=text, labelnames=labelnames, **options)

        def of_engines(metric: Any, *own: str) -> dict[int, Any]:
            return {engine: metric.labels(*values, *own) for engine, values in engines.items()}

        self._series = {
            name: of_engines(declare(Counter, name, text)) for name, text in COUNTERS.items()
        }
        for name, text in TIER_COUNTERS.items():
            counter = declare(Counter, name, text, "tier")
            self._series |= {name_in_tier(name, tier): of_engines(counter, tier) for tier in TIERS}
        for name, text in GAUGES.items():
            gauge = declare(Gauge, name, text, multiprocess_mode="mostrecent")
            self._series[name] = of_engines(gauge)

    def observe(self, transfer_stats_data: dict[str, Any], engine_idx: int = 0) -> None:
        for name, value in transfer_stats_data.items():
            series = self._series[name][engine_idx]
            (series.set if name in GAUGES else series.inc)(value)
