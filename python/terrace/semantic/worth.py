"""How long an answer stays, and what it is worth when the index must evict."""

from __future__ import annotations

import math

TTL_MAX = 366 * 24 * 3600  # of base/retention.h
_STATIC_TTL = 7 * 24 * 3600.0  # of staticity 10, if the caller gives no ttl
_SECONDS_MAX = 1e9


def check_ttl(ttl: float | None) -> float | None:
    if ttl is not None and not 0 < ttl <= TTL_MAX:
        raise ValueError(f"ttl is {ttl}; it must be None, or above 0 and at most {TTL_MAX} seconds")
    return None if ttl is None else float(ttl)


def ttl_of(ttl: float | None, staticity: float | None) -> float | None:
    """Seconds, in proportion to the staticity. None: no limit."""
    ttl = check_ttl(ttl)
    if staticity is None:
        return ttl
    if not 1 <= staticity <= 10:
        raise ValueError(f"staticity is {staticity}; it must be 1 (changes soon) to 10 (never)")
    return (ttl or _STATIC_TTL) * float(staticity) / 10


def worth_of(seconds: float, cost: float, staticity: float | None) -> float:
    """1 for an answer of which nothing is known. The index multiplies it by log(2 + uses)."""
    for name, value in (("seconds", seconds), ("cost", cost)):
        if not 0 <= value <= _SECONDS_MAX:
            raise ValueError(f"{name} is {value}; it must be 0 to {_SECONDS_MAX:.0f}")
    lasting = math.log1p(staticity or 10) / math.log1p(10)
    return (1 + math.log1p(seconds)) * (1 + math.log1p(1000 * cost)) * lasting
