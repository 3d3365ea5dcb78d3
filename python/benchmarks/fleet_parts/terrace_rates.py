"""What a client learns from simulated loads, by tests/benchmarks/rate_estimator.cc."""

from __future__ import annotations

import ctypes
import time
from collections.abc import Sequence

from terrace.operation import TIERS

from fleet_parts.shared_clock import LIBRARY

SIMULATED_TIERS = ("dram", "nvme", "shared")
_AHEAD_SECONDS = 60  # rates that are dated ahead count as new


def _nanoseconds(seconds: float) -> ctypes.c_int64:
    return ctypes.c_int64(int(seconds * 1e9))


class Rates:
    """Times are simulated seconds."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        self._library = ctypes.CDLL(str(LIBRARY))
        self._library.estimator_new.restype = ctypes.c_void_p
        self._endpoints = endpoints
        self._estimators = [ctypes.c_void_p(self._library.estimator_new()) for _ in endpoints]

    def add(self, node: int, tier: str, size: int, seconds: float, now: float) -> None:
        self._library.estimator_add(
            self._estimators[node],
            ctypes.c_size_t(TIERS.index(tier)),
            ctypes.c_uint64(size),
            _nanoseconds(seconds),
            _nanoseconds(now),
        )

    def text(self, scale: int, now: float) -> bytes:
        """For Client.add_rates() of a client whose blocks are `scale` times smaller."""
        lines = [f"terrace-rates 1 {int(time.time()) + _AHEAD_SECONDS}"]
        rate = ctypes.c_double()
        delay = ctypes.c_double()
        for endpoint, estimator in zip(self._endpoints, self._estimators, strict=True):
            for tier in SIMULATED_TIERS:
                number = ctypes.c_size_t(TIERS.index(tier))
                self._library.estimator_rate(
                    estimator, number, _nanoseconds(now), ctypes.byref(rate), ctypes.byref(delay)
                )
                figures = f"{tier} {rate.value / scale} {delay.value} 1 0"  # one sample of age 0
                lines += (f"load {endpoint} {path} {figures}" for path in ("shm", "tcp"))
        return "\n".join(lines).encode()
