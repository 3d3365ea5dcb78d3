"""The throughput and latency of a fleet of replicas: with Terrace, and with the engine's caches.

The schedulers of vLLM or SGLang, the adapters, the nodes and the controller are real, and share one
simulated clock. The GPUs, PCIe, drives, the network and a bucket are simulated. Each round has
another seed. docs/design/fleet-benchmark.md has the method and its limits.

    tools/build release terraced terrace-controller terrace_shared test_drivers
    python=$(tools/engine-environment vllm)
    $python python/benchmarks/fleet_serving.py agentic_v6_512_dense.kvt.zst
    $python python/benchmarks/fleet_serving.py TRACE --events restart new-replica
    $python python/benchmarks/fleet_serving.py TRACE --models 8b --users 8 16 24 --chart 8b.svg
    $python python/benchmarks/fleet_serving.py TRACE --drives 0 --users 12 20 --latency-bound 20
    $python python/benchmarks/fleet_serving.py TRACE --bucket --events none replace
    $python python/benchmarks/fleet_serving.py half-misses --users 4 16
    $(tools/engine-environment sglang) python/benchmarks/fleet_serving.py TRACE --engine sglang"""

from __future__ import annotations

import argparse
import itertools
import pathlib
import shlex
import subprocess
import sys
from collections.abc import Iterator
from typing import TextIO

import bench_report
from fleet_parts import caches
from fleet_parts.capacity import users_at
from fleet_parts.case import (
    COLD_REPLICAS,
    EVENTS,
    GENERATED,
    NO_REUSE,
    REPLACE,
    SGLANG,
    VLLM,
    Case,
)
from fleet_parts.chart import Point, chart
from fleet_parts.demand import Sizes, sizes_for
from fleet_parts.figures import Figures, medians_of
from fleet_parts.hosts import HOSTS
from fleet_parts.python_clock import PythonClock
from fleet_parts.routers import POLICIES
from fleet_parts.run import run
from fleet_parts.sessions import read_sessions
from fleet_parts.shared_clock import preload
from fleet_parts.targets import Runs, judge, judge_users, judged_caches
from fleet_parts.traffic import traffic_demand
from serving_parts.processes import apart, import_engine, import_sglang

_DEFAULTS_OF_TRACES = {"replicas": 2, "fill": 1}
_DEFAULTS_OF_GENERATED = {"replicas": 1, "fill": 0}
_SIZES_OF_GENERATED = Sizes(users=16, seconds=60)
_DRAM_MAX = 100  # GPU caches
_LOAD_COUNTERS = ("loads_plain", "loads_with_jump", "loads_late")
_HEAD = (
    "                       tokens/s/GPU    p90 of tokens  computed  written               in{}\n"
    "  cache        seed    mean     raw first, s gap, ms     / new       GB  answers  flight{}"
)
_LAST_COLUMNS = {
    VLLM: ("  Terrace's loads", "  plain jump late"),
    SGLANG: ("    mean of tokens", "  first, s gap, ms"),
}


def line_of(case: Case, cache: str, seed: int, figures: Figures) -> str:
    written_gb = figures.counters.get("blocks_written", 0) * case.host.block_bytes / 1e9
    line = (
        f"  {cache:14}{seed:3}{figures.throughput:8.0f}{figures.raw_throughput:8.0f}"
        f"{figures.first_token_p90:9.2f}{1e3 * figures.between_tokens_p90:8.0f}"
        f"{figures.computed:10.3f}{written_gb:9.0f}{figures.requests:9}{figures.in_flight:8.0f}"
    )
    if case.engine == SGLANG:  # its targets are the means
        return f"{line}{figures.first_token_mean:10.3f}{1e3 * figures.between_tokens_mean:8.1f}"
    loads = [figures.counters.get(name, 0) for name in _LOAD_COUNTERS]
    return f"{line}  {''.join(f'{count:5.0f}' for count in loads)}" if any(loads) else line


def run_case(case: Case, options: argparse.Namespace, clock: PythonClock, output: TextIO) -> Runs:
    names = options.caches or judged_caches(case)
    runs: dict[str, list[Figures]] = {cache: [] for cache in names}
    seeds = range(options.seed, options.seed + options.rounds)
    for seed, cache in itertools.product(seeds, runs):
        figures = apart(run, case, cache, seed, clock)
        runs[cache].append(figures)
        print(line_of(case, cache, seed, figures), file=output, flush=True)
        if options.counters:
            print(f"    {figures.counters}", file=output, flush=True)
    return runs


def check_options(options: argparse.Namespace) -> None:
    """Raises Unmeasurable or OSError."""
    check_engine(options)
    if options.replicas < 2 and set(COLD_REPLICAS) & set(options.events):
        raise bench_report.Unmeasurable("a restart or a new replica needs --replicas 2 or more")
    if not 0 <= options.fill <= 1:
        raise bench_report.Unmeasurable(f"--fill is {options.fill}; give a share from 0 to 1")
    if options.drives < 0 or not (options.dram is None or 0 < options.dram <= _DRAM_MAX):
        limits = f"--drives must be 0 or more, and --dram above 0 and at most {_DRAM_MAX}"
        raise bench_report.Unmeasurable(limits)
    if not options.drives and set(caches.WITH_FILES) & set(options.caches or ()):
        raise bench_report.Unmeasurable("the engine's caches with files need --drives 1 or more")
    if options.drives and caches.ONE_NODE in (options.caches or ()):
        raise bench_report.Unmeasurable(f"the cache {caches.ONE_NODE} needs --drives 0")
    if not options.bucket and caches.NO_BUCKET in (options.caches or ()):
        raise bench_report.Unmeasurable(f"the cache {caches.NO_BUCKET} needs --bucket")
    if REPLACE in options.events:
        check_replacement(options)
    if options.latency_bound is not None and len(options.users or ()) < 2:
        raise bench_report.Unmeasurable("--latency-bound needs two or more numbers of --users")
    if options.chart and not options.chart.parent.is_dir():
        raise bench_report.Unmeasurable(f"the folder of --chart {options.chart} does not exist")
    if options.traffic not in GENERATED:
        check_trace(pathlib.Path(options.traffic))


def check_replacement(options: argparse.Namespace) -> None:
    if {caches.ONE_NODE, caches.SHARED_DRIVES} & set(options.caches or ()):
        names = f"{caches.ONE_NODE} and {caches.SHARED_DRIVES}"
        raise bench_report.Unmeasurable(f"the event {REPLACE} cannot replace the hosts of {names}")


def check_engine(options: argparse.Namespace) -> None:
    own = caches.OF_ENGINES[options.engine]
    if others := [name for name in options.caches or () if name not in own]:
        names = ", ".join(own)
        raise bench_report.Unmeasurable(f"{options.engine} has no cache {others[0]}, only {names}")


def check_trace(path: pathlib.Path) -> None:
    if not path.exists():
        raise bench_report.Unmeasurable(f"{path} is no file, and none of {', '.join(GENERATED)}")
    try:
        read_sessions(path)
    except ValueError as error:
        raise bench_report.Unmeasurable(error) from None
    except subprocess.CalledProcessError:
        raise bench_report.Unmeasurable(f"zstd cannot unpack {path}") from None


def default_sizes(traffic: str, model: str, event: str) -> Sizes:
    if traffic in GENERATED:
        return _SIZES_OF_GENERATED
    has_cold_replica = event in (*COLD_REPLICAS, REPLACE)
    return sizes_for(traffic_demand(traffic, HOSTS[model]), has_cold_replica=has_cold_replica)


def warn_if_short(case: Case) -> None:
    usual = default_sizes(case.traffic, case.model, case.event).seconds
    if case.seconds < usual:
        warning = f"--seconds is below this case's {usual}, so chance may decide the targets"
        print(warning, file=sys.stderr)


def cases_of(options: argparse.Namespace) -> Iterator[Case]:
    for model, router, event in itertools.product(options.models, options.routers, options.events):
        sizes = default_sizes(options.traffic, model, event)
        for users in options.users or [sizes.users]:
            yield Case(
                traffic=options.traffic,
                model=model,
                router=router,
                event=event,
                replicas=options.replicas,
                users=users,
                seconds=options.seconds or sizes.seconds,
                fill=options.fill,
                has_bucket=options.bucket,
                node_options=options.node_options,
                drives=options.drives,
                dram=options.dram,
                warm_seconds=options.warm_seconds,
                engine=options.engine,
                page_tokens=options.page_size,
            )


def users_at_bound(seconds: float, points: dict[str, list[Point]]) -> dict[str, float]:
    """By cache. Leaves out those whose points do not lie on both sides of the bound."""
    users = {}
    for cache, own in points.items():
        if (count := users_at(seconds, own)) is None:
            print(f"{cache} does not cross the bound: give other --users", file=sys.stderr)
        else:
            users[cache] = count
    return users


def measure(options: argparse.Namespace) -> bench_report.Report:
    preload()
    defaults = _DEFAULTS_OF_GENERATED if options.traffic in GENERATED else _DEFAULTS_OF_TRACES
    for name, value in defaults.items():
        if getattr(options, name) is None:
            setattr(options, name, value)
    check_options(options)
    clock = PythonClock()
    if options.engine == SGLANG:
        import_sglang()
    else:
        import_engine()
    report = bench_report.Report()
    output = sys.stderr if options.json else sys.stdout
    panels: dict[str, dict[str, list[Point]]] = {}
    print(_HEAD.format(*_LAST_COLUMNS[options.engine]), file=output)
    for case in cases_of(options):
        panel = f"{case.model}, {case.router}" + ("" if case.event == "none" else f", {case.event}")
        title = panel if case.traffic == NO_REUSE else f"{panel}, {case.users} users"
        print(title, file=output, flush=True)
        warn_if_short(case)
        runs = run_case(case, options, clock, output)
        judge(report, title, case, runs)
        for cache, own in runs.items():
            medians = medians_of(own)
            point = Point(case.users, medians["first_token_p90"], medians["throughput"])
            panels.setdefault(panel, {}).setdefault(cache, []).append(point)
            for name, value in medians.items() if options.json else ():
                report.figures[f"{title}, {cache}: {name}"] = value
        if options.latency_bound is not None and case.users == options.users[-1]:
            judge_users(report, panel, case, users_at_bound(options.latency_bound, panels[panel]))
        if options.chart:
            options.chart.write_text(chart(panels))
    return report


def default_of(option: str) -> str:
    of_traces = _DEFAULTS_OF_TRACES.get(option, "by the trace and the model")
    of_generated = _DEFAULTS_OF_GENERATED | _SIZES_OF_GENERATED._asdict()
    return f"[{of_traces}; without a trace {of_generated[option]}]"


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    positive = bench_report.positive
    parser.set_defaults(rounds=3)
    generated = ", ".join(GENERATED)
    add("traffic", help=f"a .kvt or .kvt.zst trace with blocks of 512 tokens, or: {generated}")
    add("--caches", nargs="+", choices=caches.NAMES, help="[those that the targets need]")
    add("--models", nargs="+", choices=HOSTS, default=["dense"], help="%(default)s")
    add("--routers", nargs="+", choices=POLICIES, default=["balancing"], help="%(default)s")
    add("--events", nargs="+", choices=EVENTS, default=["none"], help="%(default)s")
    add("--users", nargs="+", type=positive, help=f"for each replica {default_of('users')}")
    add("--replicas", type=positive, help=f"each has a host {default_of('replicas')}")
    add("--seconds", type=positive, help=f"of simulated time to measure {default_of('seconds')}")
    add("--fill", type=float, help=f"of the drives at the start {default_of('fill')}")
    add("--warm-seconds", type=positive, help="of a trace before that [a quarter of --seconds]")
    add("--drives", type=int, default=1, help="of a node, or 0; more can enlarge all caches [1]")
    add("--dram", type=float, metavar="TIMES", help="of a host, in GPU caches [by the model]")
    add("--engine", choices=caches.OF_ENGINES, default=VLLM, help="[%(default)s]")
    add("--page-size", type=int, choices=(1, 16, 64), default=64, help="of SGLang [%(default)s]")
    add("--bucket", action="store_true", help="add it below the drives of Terrace and of vLLM")
    add("--seed", type=int, default=1, help="of the first round [%(default)s]")
    add("--node-options", type=shlex.split, default=[], help="of terraced: '--policy lru'")
    add("--counters", action="store_true", help="print the connectors' own counters")
    add("--latency-bound", type=float, metavar="SECONDS", help="find the users at this p90")
    add("--chart", type=pathlib.Path, metavar="FILE", help="throughput against latency, as SVG")


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
