"""The linker's metrics in SGLang's /metrics."""

from __future__ import annotations

import collections
import functools
from collections.abc import Mapping
from typing import Any

from terrace import Result, Status
from terrace.engines.core.counters import COUNTERS, GAUGES, TIER_COUNTERS
from terrace.engines.core.hit_counter import name_in_tier
from terrace.operation import TIERS

_PREFIX = "sglang:terrace_"
# Of COUNTERS. A block is a page.
NAMES = (
    "lookups", "lookups_failed", "blocks_loaded", "blocks_load_failed", "unexpected_errors",
    "bytes_loaded", "load_seconds", "tokens_not_worth_loading", "loads_plain", "loads_by_layer",
    "loads_late", "loads_shared", "blocks_saved", "blocks_save_failed", "blocks_save_dropped",
    "bytes_saved", "prompts_claimed", "blocks_second_save", "blocks_second_save_late",
    "prefill_seconds_saved",
)  # fmt: skip
OWN_COUNTERS = {"lookups_skipped": "Short prompts that a busy step computed without a lookup."}


class Counters:
    """Of one rank. One for the process, so that it outlives a linker that SGLang detaches."""

    def __init__(self) -> None:
        self.totals: collections.defaultdict[str, float] = collections.defaultdict(float)
        self._exported: dict[str, Any] = {}

    def export(self, labels: Mapping[str, object]) -> None:
        """SGLang's server collects the counters of all its processes."""
        from prometheus_client import Counter, Gauge  # after SGLang has chosen their folder

        if self._exported:
            return

        def series_of(metric: Any) -> Any:
            return metric.labels(**labels) if labels else metric

        exported = {}
        meanings = {name: COUNTERS[name] for name in NAMES} | OWN_COUNTERS
        for name, meaning in meanings.items():
            exported[name] = series_of(Counter(_PREFIX + name, meaning, list(labels)))
        for name, meaning in TIER_COUNTERS.items():
            counter = Counter(_PREFIX + name, meaning, [*labels, "tier"])
            for tier in TIERS:
                exported[name_in_tier(name, tier)] = counter.labels(**labels, tier=tier)
        for name, meaning in GAUGES.items():
            gauge = Gauge(_PREFIX + name, meaning, list(labels), multiprocess_mode="mostrecent")
            exported[name] = series_of(gauge)
        self._exported = exported

    def add(self, name: str, count: float = 1) -> None:
        self.totals[name] += count
        if count and self._exported:
            self._exported[name].inc(count)

    def set_gauge(self, name: str, value: float) -> None:
        if self._exported:
            self._exported[name].set(value)


counters = functools.cache(Counters)


def count_save(result: Result, size: int) -> int:
    """Of `size` bytes. Returns the pages that the nodes have now."""
    stored = result.codes.count(Status.OK) + result.codes.count(Status.ALREADY_EXISTS)
    dropped = result.codes.count(Status.CANCELLED)
    counters().add("blocks_saved", stored)
    counters().add("blocks_save_dropped", dropped)
    counters().add("blocks_save_failed", len(result.codes) - stored - dropped)
    counters().add("bytes_saved", size)
    return stored
