"""Gives the simulated time to the connectors' Python code, in place of time.monotonic()."""

from __future__ import annotations

import sys
import time

from fleet_parts.events import Events

_CONNECTOR = "terrace.engines.vllm.connector"


class PythonClock:
    """It is real until follow()."""

    def __init__(self) -> None:
        if _CONNECTOR in sys.modules:
            raise RuntimeError(f"{_CONNECTOR} has bound the real clock; import it later")
        self._read = time.monotonic
        time.monotonic = self._now

    def _now(self) -> float:
        return self._read()

    def follow(self, events: Events) -> None:
        epoch = self._read()
        self._read = lambda: epoch + events.now
