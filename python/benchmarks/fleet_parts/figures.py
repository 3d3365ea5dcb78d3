"""What the users of a run have got. Times are in seconds."""

from __future__ import annotations

import math
import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

import bench_report

from fleet_parts.demand import Demand
from fleet_parts.replica import Request


@dataclass(frozen=True)
class Figures:
    requests: int  # that were answered
    # Tokens of prompts and answers, for each second and GPU.
    raw_throughput: float  # of the answered requests, which may be cheap or costly by chance
    throughput: float  # of as many mean turns as need the same time of the GPUs
    first_token_p90: float  # a request that still waits counts with its wait so far
    first_token_p99: float
    first_token_mean: float
    between_tokens_p90: float  # of the answers' means
    between_tokens_mean: float
    in_flight: float  # the mean number of requests in the fleet
    computed: float  # tokens of prompts, divided by those that no earlier prompt had
    # The share of the reusable tokens that were not computed again:
    hits_before: float  # in the requests before the measurement
    hits_first: float  # in each user's first request of the measurement
    counters: Mapping[str, float]  # of the connectors and the cache


def figures_of(
    requests: Sequence[Request],
    begin: float,
    end: float,
    *,
    gpus: int,
    demand: Demand,
    counters: Mapping[str, float],
) -> Figures:
    """Of the time from `begin` to `end`. Raises Unmeasurable if that is too short."""
    answered = [each for each in requests if (each.answered or 0) > begin]
    waited = [each for each in requests if (each.first_token or end) > begin]
    if not (answered and waited and counters["new_tokens"]):
        raise bench_report.Unmeasurable(
            f"no request was served in {end - begin:.0f} s; raise --seconds"
        )
    tokens = sum(each.turn.prompt_tokens + each.turn.answer_tokens for each in answered)
    mean_turns = counters["needed_seconds"] / demand.needed_seconds
    gpu_seconds = (end - begin) * gpus
    first_tokens = [(each.first_token or end) - each.sent for each in waited]
    between_tokens = list(map(_between_tokens, answered))
    stays = [max(each.answered or end, begin) - max(each.sent, begin) for each in requests]
    firsts = {each.user: each for each in reversed(requests) if each.sent >= begin}
    return Figures(
        requests=len(answered),
        raw_throughput=tokens / gpu_seconds,
        throughput=mean_turns * demand.tokens / gpu_seconds,
        first_token_p90=_percentile(first_tokens, 90),
        first_token_p99=_percentile(first_tokens, 99),
        first_token_mean=statistics.fmean(first_tokens),
        between_tokens_p90=_percentile(between_tokens, 90),
        between_tokens_mean=statistics.fmean(between_tokens),
        in_flight=sum(stays) / (end - begin),
        computed=counters["computed_tokens"] / counters["new_tokens"],
        hits_before=_hit_share(each for each in requests if each.sent < begin),
        hits_first=_hit_share(firsts.values()),
        counters=dict(counters),
    )


def medians_of(runs: Sequence[Figures]) -> dict[str, float]:
    """Of each figure and each counter, by name."""
    rows = [{**vars(each), **each.counters} for each in runs]
    names = sorted({name for row in rows for name in row} - {"counters"})
    return {name: statistics.median(row.get(name, 0) for row in rows) for name in names}


def _hit_share(requests: Iterable[Request]) -> float:
    served = [each for each in requests if each.first_token is not None]
    reusable = sum(each.reusable_tokens for each in served)
    hits = sum(max(0, each.reusable_tokens - each.recomputed_tokens) for each in served)
    return hits / reusable if reusable else 0


def _between_tokens(request: Request) -> float:
    return (request.answered - request.first_token) / (request.turn.answer_tokens - 1)


def _percentile(values: Iterable[float], percent: int) -> float:
    ordered = sorted(values)
    return ordered[math.ceil(percent * len(ordered) / 100) - 1]
