"""How many users a cache serves at a latency bound."""

from __future__ import annotations

import itertools
import math
from collections.abc import Sequence

from fleet_parts.chart import Point


def users_at(bound_seconds: float, points: Sequence[Point]) -> float | None:
    """Where the latency first exceeds the bound. Between two points, its logarithm grows evenly.
    None: the first point exceeds it, or the last one does not."""
    ordered = sorted(points, key=lambda point: point.users)
    for fewer, more in itertools.pairwise(ordered):
        if fewer.latency > bound_seconds:
            return None
        if more.latency > bound_seconds:
            share = math.log(bound_seconds / fewer.latency) / math.log(more.latency / fewer.latency)
            return fewer.users + share * (more.users - fewer.users)
    return None
