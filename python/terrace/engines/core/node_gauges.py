"""Reports how many nodes an engine knows and reaches."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

import terrace

_PERIOD_SECONDS = 5.0  # the client visits each node's session for its statistics


class NodeGauges:
    def __init__(self, client: terrace.Client, set_gauge: Callable[[str, float], None]) -> None:
        self._client = client
        self._set_gauge = set_gauge
        self._updated_at = -math.inf

    def update(self) -> None:
        """Cheap enough for every request. It does not use the network."""
        now = time.monotonic()
        if now - self._updated_at < _PERIOD_SECONDS:
            return
        self._updated_at = now
        statistics = self._client.statistics()
        self._set_gauge("nodes_known", statistics["nodes"])
        self._set_gauge("nodes_up", statistics["nodes_up"])
