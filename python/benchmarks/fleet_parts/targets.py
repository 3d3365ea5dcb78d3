"""Compares Terrace's defaults with the other caches of a case."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import bench_report

from fleet_parts import caches
from fleet_parts.case import COLD_REPLICAS, FAULTS, GENERATED, NO_REUSE, REPLACE, SGLANG, Case
from fleet_parts.figures import Figures, medians_of

_THROUGHPUT_MIN = 0.99
_SLOW_DRIVE_THROUGHPUT_MIN = 0.9
_POOL_THROUGHPUT_MIN = 0.97  # of one node with the DRAM of all
_COMPUTED_MAX = 1.03
_WRITES_MAX = 1.1
_FILTERED_WRITES_MAX = 0.6
_FILTER_SECONDS = 4800  # until a node's write filter has most of its effect
_COLD_REPLICA_LATENCY_MAX = 0.1
_NO_REUSE_LATENCY_MAX = 1.01
_BUCKET_LATENCY_MAX = 1.02  # of Terrace without it
_REMAINING_HITS_MIN = 0.9
_SGLANG_LATENCY_MAX = 1.02  # of SGLang alone, in every case
_SGLANG_COLD_REPLICA_LATENCY_MAX = 0.2
_USERS_MIN = 1.3  # with DRAM alone
_LARGE_FLEET_USERS_MIN = 1.15
_LARGE_FLEET_REPLICAS = 8

Runs = Mapping[str, Sequence[Figures]]  # by cache, one for each seed


def judged_caches(case: Case) -> list[str]:
    """The caches that the case's targets compare, and the ceiling for a cold replica."""
    if case.has_bucket:
        return [caches.TERRACE, caches.NO_BUCKET]
    if case.engine == SGLANG:
        has_peers = case.traffic != NO_REUSE and case.event not in FAULTS
        has_files = case.drives and case.traffic not in GENERATED
        own = caches.OF_SGLANG if has_files else caches.WRITE_POLICIES
        return [caches.TERRACE, caches.NONE, *(own if has_peers else ())]
    if case.traffic in GENERATED:
        return [caches.TERRACE, caches.NONE if case.traffic == NO_REUSE else caches.DRAM]
    peers = caches.WITH_FILES if case.drives else [caches.DRAM]
    if case.event == REPLACE:
        return [caches.TERRACE, peers[0]]
    usual = [caches.TERRACE, *peers]
    if case.event in COLD_REPLICAS:
        return [*usual, caches.UNLIMITED]
    return [*usual, caches.NONE] if case.event in FAULTS else usual


def judge(report: bench_report.Report, title: str, case: Case, runs: Runs) -> None:
    """Adds the targets whose caches have run. A ratio is the median of the seeds' ratios."""
    if caches.TERRACE not in runs:
        return

    def ratio(figure: str, peer: str) -> tuple[str, float]:
        ours = [getattr(each, figure) for each in runs[caches.TERRACE]]
        theirs = [getattr(each, figure) for each in runs[peer]]
        return f"{title}: {figure} / {peer}", report.ratio(ours, theirs)

    if case.has_bucket:
        _judge_bucket(report, title, case, runs, ratio)
    if case.engine == SGLANG:
        _judge_sglang(report, case, runs, ratio)
        return
    if case.traffic == NO_REUSE:
        if caches.NONE in runs:
            for figure in ("first_token_mean", "between_tokens_mean"):
                report.at_most(*ratio(figure, caches.NONE), _NO_REUSE_LATENCY_MAX)
        return
    event = case.event
    peers = [name for name in caches.OF_VLLM if name in runs]
    best = max(peers, key=lambda name: medians_of(runs[name])["throughput"], default=None)
    if event == "none" and best is not None:
        report.at_least(*ratio("throughput", best), _THROUGHPUT_MIN)
        report.at_most(*ratio("computed", best), _COMPUTED_MAX)
    if event == "none" and caches.ONE_NODE in runs:
        report.at_least(*ratio("throughput", caches.ONE_NODE), _POOL_THROUGHPUT_MIN)
    if event == "none" and case.traffic not in GENERATED and case.drives:
        written = [each.counters.get("blocks_to_write", 0) for each in runs[caches.TERRACE]]
        saved = [each.counters.get("blocks_saved", 1) for each in runs[caches.TERRACE]]
        is_filtered = (case.warm_seconds or 0) >= _FILTER_SECONDS
        most = _FILTERED_WRITES_MAX if is_filtered else _WRITES_MAX
        report.at_most(f"{title}: written / saved", report.ratio(written, saved), most)
    if event == "slow-drive" and best is not None:
        report.at_least(*ratio("throughput", best), _SLOW_DRIVE_THROUGHPUT_MIN)
    if event in FAULTS and caches.NONE in runs:
        report.at_most(*ratio("first_token_p90", caches.NONE), 1)
    if event in COLD_REPLICAS and caches.OWN_DRIVES in runs:
        report.at_most(*ratio("first_token_p90", caches.OWN_DRIVES), _COLD_REPLICA_LATENCY_MAX)


def _judge_bucket(
    report: bench_report.Report,
    title: str,
    case: Case,
    runs: Runs,
    ratio: Callable[[str, str], tuple[str, float]],
) -> None:
    if caches.NO_BUCKET in runs:
        report.at_least(*ratio("throughput", caches.NO_BUCKET), _THROUGHPUT_MIN)
        report.at_most(*ratio("first_token_mean", caches.NO_BUCKET), _BUCKET_LATENCY_MAX)
    if case.event == REPLACE:
        after = [each.hits_first for each in runs[caches.TERRACE]]
        before = [each.hits_before or 1 for each in runs[caches.TERRACE]]
        remaining = report.ratio(after, before)
        report.at_least(f"{title}: hits after / before", remaining, _REMAINING_HITS_MIN)


def _judge_sglang(
    report: bench_report.Report,
    case: Case,
    runs: Runs,
    ratio: Callable[[str, str], tuple[str, float]],
) -> None:
    for figure in ("first_token_mean", "between_tokens_mean") if caches.NONE in runs else ():
        report.at_most(*ratio(figure, caches.NONE), _SGLANG_LATENCY_MAX)
    medians = {name: medians_of(runs[name]) for name in caches.OF_SGLANG if name in runs}
    if medians and case.event == "none":
        best = max(medians, key=lambda name: medians[name]["throughput"])
        report.at_least(*ratio("throughput", best), _THROUGHPUT_MIN)
    host_caches = [name for name in caches.WRITE_POLICIES if name in runs]
    if host_caches and case.event in COLD_REPLICAS:
        best = min(host_caches, key=lambda name: medians[name]["first_token_p90"])
        report.at_most(*ratio("first_token_p90", best), _SGLANG_COLD_REPLICA_LATENCY_MAX)


def judge_users(
    report: bench_report.Report, title: str, case: Case, users: Mapping[str, float]
) -> None:
    """`users`: at the latency bound, by cache."""
    for cache, count in users.items():
        report.figures[f"{title}, {cache}: users"] = count
    peers = [users[name] for name in caches.OF_VLLM if name in users]
    if peers and caches.TERRACE in users and not case.drives:
        is_large = case.replicas >= _LARGE_FLEET_REPLICAS
        least = _LARGE_FLEET_USERS_MIN if is_large else _USERS_MIN
        report.at_least(f"{title}: users / vLLM's", users[caches.TERRACE] / max(peers), least)
