"""What users of vLLM get with Terrace: beside no connector, vLLM's own offloading with the same
memory, and an unlimited cache.

Traces run through vLLM's scheduler, the real connectors and real nodes, without a model. The GPU's
time is simulated (serving_parts/gpu.py). A step takes that time, plus the measured time of the
connector's code. Each replica has a node, or an offloading buffer, of four times its KV cache.

    $(tools/engine-environment vllm) python/benchmarks/serving.py --traces DIR --chart serving.svg
"""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import gc
import itertools
import os
import pathlib
import statistics
import sys
import time
from typing import Any

import bench_report
from serving_parts import traffic
from serving_parts.chart import chart
from serving_parts.gpu import BLOCK_TOKENS, GPUS, Gpu
from serving_parts.processes import apart, import_engine, use_package_of
from serving_parts.service import LATENCIES, THREADS, Figures, Service

NONE, OFFLOADING, TERRACE, UNLIMITED = "no connector", "offloading", "Terrace", "unlimited"
ALWAYS = "always load"
VARIANTS: dict[str, dict[str, Any]] = {  # of Terrace, with their options
    TERRACE: {}, ALWAYS: {"always_load": True}, "not by layer": {"layerwise": False},
    "by layer": {"layerwise": True},
}  # fmt: skip
TIER_CACHES = 4
HEAD = f"""{"":16}{"first token, ms":>17}{"between, ms":>16}{"prefill":>9}{"pre-":>8}  CPU seconds
{"":16}{"mean":>9}{"p99":>8}{"mean":>8}{"p99":>8}{"tokens":>9}{"empted":>8}  {" ".join(THREADS)}"""


@dataclasses.dataclass(frozen=True)
class Case:
    trace: str
    model: str
    replicas: int
    slow_tier: float  # the time to load, in times that to compute; 0: the link is PCIe

    @property
    def gpu(self) -> Gpu:
        return (
            GPUS[self.model].with_slow_tier(self.slow_tier) if self.slow_tier else GPUS[self.model]
        )

    def __str__(self) -> str:
        return f"{self.trace}, {self.model}, {self.replicas} replica{'s' * (self.replicas > 1)}"


def serve(cache: str, case: Case, arrivals: list[traffic.Arrival], ranks: int) -> Service:
    """In a process of its own. A `cache` that has no name above is a commit of Terrace."""
    from model_free import engine as rig
    from model_free.threads import Threads
    from model_free.workers import skip_copies_of_offloading
    from serving_parts import unlimited
    from serving_parts.replicas import Clock, Replica, serve_in_turn

    clock = time.monotonic = Clock()
    gpu, service, nodes, transfer = case.gpu, Service(), [], None
    # Pages must not be so tiny that the headers of a node's objects fill its memory.
    model = rig.DENSE if case.model == "dense" else dataclasses.replace(rig.HYBRID, head_bytes=4)
    blocks = int(gpu.blocks * traffic.cache_share(case.trace))
    memory = TIER_CACHES * blocks * BLOCK_TOKENS * model.token_bytes()
    with contextlib.ExitStack() as stack:
        if cache == OFFLOADING:
            skip_copies_of_offloading()
            transfer = rig.offloading(memory)
        elif cache == UNLIMITED:
            transfer = unlimited.TRANSFER
        elif cache != NONE:
            for _ in range(case.replicas):
                nodes.append(
                    stack.enter_context(bench_report.LocalNode("--dram-bytes", str(memory)))
                )
            own = VARIANTS[cache] if cache in VARIANTS else use_package_of(cache)
            # A CPU copies the tiny pages more slowly than the simulated link moves the real ones.
            transfer = rig.terrace(nodes, load_deadline=10, **own)
        arguments = {
            "blocks": blocks, "block_size": BLOCK_TOKENS, "tensor_parallel_size": ranks,
            "max_model_len": traffic.tokens_max(case.trace) + 1024,
        }  # fmt: skip
        engines = [
            stack.enter_context(rig.Engine(model, transfer, **arguments))
            for _ in range(case.replicas)
        ]
        threads = Threads(nodes)
        for engine in engines:
            while engine.scheduler.has_requests() or engine.in_flight:
                engine.begin_step() if not engine.in_flight else engine.end_step()
            engine.take_costs()
        threads.settle()
        threads.refresh()
        gc.freeze()  # as vLLM does
        before = threads.seconds()
        replicas = [Replica(each, gpu, threads, service) for each in engines]
        for replica in replicas if cache in VARIANTS else ():
            replica.link.tell_rate(
                nodes, model.token_bytes() / ranks * gpu.link_rate / gpu.token_bytes
            )
        serve_in_turn(replicas, arrivals, clock)
        service.cpu += threads.seconds() - before
    return service


def measure_case(case: Case, options: argparse.Namespace) -> dict[str, Figures]:
    count = options.requests * case.replicas
    try:
        arrivals = traffic.arrivals(case.trace, count, options.traces, options.seed)
    except ValueError as error:
        raise bench_report.Unmeasurable(error) from None
    arrivals = traffic.paced(arrivals, GPUS[case.model], options.load * case.replicas)
    rounds: dict[str, list[Figures]] = {}
    for number, cache in itertools.product(range(options.rounds), options.caches):
        if number and cache in (NONE, UNLIMITED):  # they measure next to nothing
            continue
        service = apart(serve, cache, case, arrivals, options.ranks)
        if len(service.first_tokens) != len(arrivals) or service.counters["unexpected_errors"]:
            raise bench_report.Unmeasurable(f"{case}, {cache}: {service.counters}")
        if options.counters and service.counters:
            print(f"{case}, {cache}: {dict(service.counters)}", file=sys.stderr)
        rounds.setdefault(cache, []).append(service.figures())
    return {
        cache: {name: statistics.median(each[name] for each in its) for name in its[0]}
        for cache, its in rounds.items()
    }


def line_of(cache: str, figures: Figures) -> str:
    first, first_p99, gap, gap_p99 = (1e3 * figures[name] for name in LATENCIES)
    cpu = " ".join(f"{figures[thread]:{len(thread)}.1f}" for thread in THREADS)
    counts = f"{figures['prefill tokens']:9.0f}{figures['preemptions']:8.0f}"
    return f"  {cache:14}{first:9.0f}{first_p99:8.0f}{gap:8.1f}{gap_p99:8.1f}{counts}  {cpu}"


def judge(report: bench_report.Report, case: Case, caches: dict[str, Figures]) -> None:
    def at_most(names: Any, other: str, limit: float) -> None:
        if TERRACE in caches and other in caches:
            ratio, name = max((caches[TERRACE][n] / caches[other][n], n) for n in names)
            report.at_most(f"{case}: {name} / with {other}", ratio, limit)

    if case.slow_tier:
        for other in (NONE, ALWAYS):
            at_most(LATENCIES[:1], other, 1)
        return
    at_most(LATENCIES, NONE, 1.03)
    if case.replicas == 1:
        at_most(LATENCIES[::2], OFFLOADING, 1.03)
    elif case.trace in traffic.FILES:
        at_most(["prefill tokens"], OFFLOADING, 0.7)


def measure(options: argparse.Namespace) -> bench_report.Report:
    import_engine()
    report, means = bench_report.Report(), {}
    output = sys.stderr if options.json else sys.stdout
    print(f"The GPU's time is simulated.\n{HEAD}", file=output)
    for replicas, trace, model in itertools.product(options.replicas, options.only, options.models):
        caches = measure_case(case := Case(trace, model, replicas, options.slow_tier), options)
        print(case, *itertools.starmap(line_of, caches.items()), sep="\n", file=output, flush=True)
        judge(report, case, caches)
        means[str(case)] = {cache: figures[LATENCIES[0]] for cache, figures in caches.items()}
        for cache, figures in caches.items() if options.json else ():
            report.figures |= {f"{case}, {cache}: {name}": value for name, value in figures.items()}
    if options.chart:
        options.chart.write_text(chart(means))
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    add, positive = parser.add_argument, bench_report.positive
    add("--traces", type=pathlib.Path, default=os.environ.get("TERRACE_TRACES") or None,
        help=f"the folder of {' and '.join(traffic.FILES.values())} [TERRACE_TRACES]")  # fmt: skip
    add("--only", nargs="+", default=traffic.NAMES, choices=traffic.NAMES, help="these traces")
    add("--models", nargs="+", default=list(GPUS), choices=GPUS)
    add("--replicas", nargs="+", type=positive, default=[4, 1], help="they get requests in turn")
    add("--ranks", type=int, default=1, choices=[1, 2, 4, 8], help="whose connectors run")
    add("--caches", nargs="+", default=[NONE, OFFLOADING, TERRACE, UNLIMITED], metavar="NAME",
        help=f"of %(default)s and {list(VARIANTS)[1:]}; any other name is a commit")  # fmt: skip
    add("--requests", type=positive, default=120, help="for each replica")
    add("--load", type=float, default=0.6, help="the GPU's share of time for prompts, without hits")
    add("--slow-tier", type=float, default=0, metavar="RATIO",
        help="a load takes so many times as long as computing its tokens")  # fmt: skip
    add("--seed", type=int, default=1)
    add("--counters", action="store_true", help="print the connectors' own counters")
    add("--chart", type=pathlib.Path, metavar="FILE", help="write it as SVG")


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
