"""The throughput and latency of a fleet of vLLM replicas: with Terrace, and with vLLM's own caches.

vLLM's schedulers, the connectors and the nodes are real, and share one simulated clock. The GPUs,
PCIe, drives and the network are simulated. Each round has another seed.
docs/design/fleet-benchmark.md has the method and its limits.

    tools/build release terraced terrace_shared test_drivers
    python=$(tools/engine-environment vllm)
    $python python/benchmarks/fleet_serving.py agentic_v6_512_dense.kvt.zst
    $python python/benchmarks/fleet_serving.py TRACE --users 12 --events restart new-replica
    $python python/benchmarks/fleet_serving.py TRACE --models 8b --users 8 16 24 --chart 8b.svg"""

from __future__ import annotations

import argparse
import itertools
import pathlib
import shlex
import subprocess
import sys
from typing import TextIO

import bench_report
from fleet_parts import caches
from fleet_parts.chart import Point, chart
from fleet_parts.figures import Figures, medians_of
from fleet_parts.hosts import HOSTS
from fleet_parts.routers import POLICIES
from fleet_parts.run import EVENTS, Case, run
from fleet_parts.sessions import read_sessions
from fleet_parts.shared_clock import preload
from fleet_parts.targets import Runs, judge, judged_caches
from serving_parts.processes import apart, import_engine

_LOAD_COUNTERS = ("loads_plain", "loads_with_jump", "loads_late")
_HEAD = """\
                     tokens   p90 first  p90 between  computed  written          Terrace's loads
  cache        seed  /s/GPU    token, s   tokens, ms     / new       GB  answers  plain jump late"""


def line_of(case: Case, cache: str, seed: int, figures: Figures) -> str:
    written_gb = figures.counters.get("blocks_written", 0) * HOSTS[case.model].block_bytes / 1e9
    line = (
        f"  {cache:14}{seed:3}{figures.throughput:8.0f}{figures.first_token_p90:12.2f}"
        f"{1e3 * figures.between_tokens_p90:13.0f}{figures.computed:10.3f}"
        f"{written_gb:9.0f}{figures.requests:9}"
    )
    loads = [figures.counters.get(name, 0) for name in _LOAD_COUNTERS]
    return f"{line}  {''.join(f'{count:5.0f}' for count in loads)}" if any(loads) else line


def run_case(case: Case, options: argparse.Namespace, output: TextIO) -> Runs:
    names = options.caches or judged_caches(case.event)
    runs: dict[str, list[Figures]] = {cache: [] for cache in names}
    seeds = range(options.seed, options.seed + options.rounds)
    for seed, cache in itertools.product(seeds, runs):
        figures = apart(run, case, cache, seed)
        runs[cache].append(figures)
        print(line_of(case, cache, seed, figures), file=output, flush=True)
        if options.counters:
            print(f"    {figures.counters}", file=output, flush=True)
    return runs


def check_options(options: argparse.Namespace) -> None:
    """Raises Unmeasurable or OSError."""
    if options.replicas < 2 and {"restart", "new-replica"} & set(options.events):
        raise bench_report.Unmeasurable("a restart or a new replica needs --replicas 2 or more")
    if not 0 <= options.fill <= 1:
        raise bench_report.Unmeasurable(f"--fill is {options.fill}; give a share from 0 to 1")
    try:
        read_sessions(options.trace)
    except ValueError as error:
        raise bench_report.Unmeasurable(error) from None
    except subprocess.CalledProcessError:
        raise bench_report.Unmeasurable(f"zstd cannot unpack {options.trace}") from None


def measure(options: argparse.Namespace) -> bench_report.Report:
    preload()
    check_options(options)
    import_engine()
    report = bench_report.Report()
    output = sys.stderr if options.json else sys.stdout
    panels: dict[str, dict[str, list[Point]]] = {}
    print(_HEAD, file=output)
    cases = itertools.product(options.models, options.routers, options.events, options.users)
    for model, router, event, users in cases:
        case = Case(
            trace=options.trace,
            model=model,
            router=router,
            event=event,
            replicas=options.replicas,
            users=users,
            seconds=options.seconds,
            fill=options.fill,
            node_options=options.node_options,
        )
        panel = f"{model}, {router}" + ("" if event == "none" else f", {event}")
        title = f"{panel}, {users} users"
        print(title, file=output, flush=True)
        runs = run_case(case, options, output)
        judge(report, title, event, runs)
        for cache, own in runs.items():
            medians = medians_of(own)
            point = Point(users, medians["first_token_p90"], medians["throughput"])
            panels.setdefault(panel, {}).setdefault(cache, []).append(point)
            for name, value in medians.items() if options.json else ():
                report.figures[f"{title}, {cache}: {name}"] = value
        if options.chart:
            options.chart.write_text(chart(panels))
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    positive = bench_report.positive
    parser.set_defaults(rounds=3)
    add("trace", type=pathlib.Path, help="a .kvt or .kvt.zst file with blocks of 512 tokens")
    add("--caches", nargs="+", choices=caches.NAMES, help="[those that the targets need]")
    add("--models", nargs="+", choices=HOSTS, default=["dense"], help="%(default)s")
    add("--routers", nargs="+", choices=POLICIES, default=["balancing"], help="%(default)s")
    add("--events", nargs="+", choices=EVENTS, default=["none"], help="%(default)s")
    add("--users", nargs="+", type=positive, default=[28], help="for each replica %(default)s")
    add("--replicas", type=positive, default=2, help="each has a host [%(default)s]")
    add("--seconds", type=positive, default=600, help="of simulated time to measure [%(default)s]")
    add("--fill", type=float, default=0, help="of the drives, before the users come [%(default)s]")
    add("--seed", type=int, default=1, help="of the first round [%(default)s]")
    add("--node-options", type=shlex.split, default=[], help="of terraced: '--policy lru'")
    add("--counters", action="store_true", help="print the connectors' own counters")
    add("--chart", type=pathlib.Path, metavar="FILE", help="throughput against latency, as SVG")


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
