"""What traffic asks of the GPUs if the cache is perfect. Times are in seconds.

*Needed time* is what new tokens and answers add to the GPUs' steps. It leaves out the reading of
the weights, which all requests of a step share, and all tokens that were computed before.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from fleet_parts.hosts import Host
from fleet_parts.sessions import SeenBlocks, Turn

# The share of the GPUs' time that the users would need if they never waited for an answer.
_BUSY_LOAD = 1.1
_COLD_REPLICA_LOAD = 0.45  # so that one of two replicas can serve all users
_TURNS_PER_REPLICA = 200
_COLD_REPLICA_SECONDS_MIN = 240  # more than a restart takes


class Demand(NamedTuple):
    """Of the mean turn."""

    tokens: float  # of its prompt and its answer
    needed_seconds: float
    pause_seconds: float


class Sizes(NamedTuple):
    users: int  # for each replica
    seconds: int  # to measure


def demand_of(turns: Sequence[Turn], host: Host, earlier: Iterable[Turn] = ()) -> Demand:
    seen = SeenBlocks()
    for turn in earlier:
        seen.add(turn)

    def needed_seconds(turn: Turn) -> float:
        end = turn.prompt_tokens
        prefill = host.chunk_seconds(range(end - seen.add(turn), end))
        return prefill + (turn.answer_tokens - 1) * host.chunk_seconds(range(end, end + 1))

    return Demand(
        tokens=statistics.fmean(turn.prompt_tokens + turn.answer_tokens for turn in turns),
        needed_seconds=statistics.fmean(map(needed_seconds, turns)),
        pause_seconds=statistics.fmean(turn.pause_seconds for turn in turns),
    )


def sizes_for(demand: Demand, *, has_cold_replica: bool) -> Sizes:
    load = _COLD_REPLICA_LOAD if has_cold_replica else _BUSY_LOAD
    seconds_min = _COLD_REPLICA_SECONDS_MIN if has_cold_replica else 0
    return Sizes(
        users=max(1, round(load * demand.pause_seconds / demand.needed_seconds)),
        seconds=max(seconds_min, math.ceil(_TURNS_PER_REPLICA * demand.needed_seconds)),
    )
