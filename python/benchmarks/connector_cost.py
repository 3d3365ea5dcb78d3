"""What the vLLM connector costs the engine's threads, beside vLLM's own offloading.

vLLM's scheduler and a real connector on every rank run without a model, with blocks of 16 tokens
and tiny pages. Each step lasts until the node and all other threads sleep. The figures are CPU
times with the pickling of the connectors' messages. The copies of KV are in none of them.

    $(tools/engine-environment vllm) python/benchmarks/connector_cost.py --ranks 1 8
"""

from __future__ import annotations

import argparse
import collections
import contextlib
import gc
import itertools
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

import bench_report
from serving_parts.processes import apart, import_engine, use_package_of

RUNNING = 256
LONG = 128 << 10
PREFILL_TOKENS_PER_SECOND = 1000  # so slow that loading pays, as it does on a GPU host
Rows = dict[str, collections.Counter[str]]


def median_row(rounds: list[collections.Counter[str]]) -> collections.Counter[str]:
    names = set[str]().union(*rounds)
    return collections.Counter({n: statistics.median(each[n] for each in rounds) for n in names})


def arrivals(engine: Any, sizes: list[int], rounds: int) -> Rows:
    """Beside one request that decodes. The times are those of a whole request."""
    engine.add(engine.request(64, 100_000))
    rows = collections.defaultdict(list)
    for number, tokens in enumerate([2048, *(size for size in sizes for _ in range(rounds))]):
        first = engine.request(tokens + 5)
        costs = {"miss": engine.serve(first)}
        costs["local hit"] = engine.serve(engine.request(tokens + 5, after=first.block_hashes))
        costs["next turn"] = engine.serve(engine.request(tokens + 300, after=first.block_hashes))
        engine.forget()
        costs["hit"] = engine.serve(engine.request(tokens + 5, after=first.block_hashes))
        if costs["hit"]["prefill tokens"] > 256:
            raise bench_report.Unmeasurable(f"no hit of {tokens} tokens: {engine.counters}")
        costs["lookup"] = lookup_alone(engine, engine.request(tokens + 5, after=first.block_hashes))
        for name, cost in costs.items() if number else ():
            rows[f"{name}, {tokens >> 10}k"].append(cost)
    return {row: median_row(costs) for row, costs in rows.items()}


def lookup_alone(engine: Any, request: Any) -> collections.Counter[str]:
    """Of a hit."""
    engine.threads.settle()
    before = engine.threads.seconds()
    engine.add(request)
    engine.threads.settle()
    cost: collections.Counter[str] = engine.take_costs() + (engine.threads.seconds() - before)
    engine.abort(request)
    engine.step()
    return cost


def decode(engine: Any, tokens: int, rounds: int) -> Rows:
    """All requests share their first tokens, which keeps the cache small. The times are those of a
    step."""
    first = engine.request(tokens)
    engine.serve(first)
    requests = [
        engine.add(engine.request(tokens + 17 + i, 2000, after=first.block_hashes))
        for i in range(RUNNING)
    ]
    engine.until(lambda: all(each.num_output_tokens > 16 for each in requests))
    means = []
    for _ in range(rounds):
        before = engine.threads.seconds()
        total = sum((engine.step() for _ in range(32)), collections.Counter[str]())
        total += engine.threads.seconds() - before
        means.append(collections.Counter({name: cost / 32 for name, cost in total.items()}))
    for request in requests:
        engine.abort(request)
    engine.drain()
    return {f"decode, {RUNNING} x {tokens >> 10}k": median_row(means)}


def measure_one(connector: str, model: str, ranks: int, options: argparse.Namespace) -> Rows:
    old = use_package_of(options.package) if options.package and connector == "terrace" else {}
    import terrace
    from model_free import engine as rig
    from model_free.stepper import Stepper
    from model_free.workers import skip_copies_of_offloading

    with contextlib.ExitStack() as stack:
        nodes = []
        if connector == "terrace":
            nodes = [stack.enter_context(bench_report.ready_node("--dram-bytes", "3GiB"))]
            deadlines = dict.fromkeys(("find_deadline", "load_deadline", "store_deadline"), 60)
            transfer = rig.terrace(nodes, **deadlines, **old)
            report: Callable[..., None] = terrace.Client.report_compute
            terrace.Client.report_compute = lambda client, tokens, _: report(  # type: ignore[method-assign]
                client, tokens, tokens / PREFILL_TOKENS_PER_SECOND
            )
        else:
            skip_copies_of_offloading()
            transfer = rig.offloading(2 << 30)
        engine = Stepper(
            rig.DENSE if model == "dense" else rig.HYBRID, transfer, nodes, block_size=16,
            blocks=20_000 if model == "dense" else 80_000, tensor_parallel_size=ranks,
        )  # fmt: skip
        stack.enter_context(engine)
        gc.freeze()  # as vLLM does
        rows: Rows = {}
        for tokens in options.contexts:
            rows |= decode(engine, tokens, options.rounds)
        rows |= arrivals(engine, options.tokens, options.rounds)
        if bad := {n: c for n, c in engine.counters.items() if "failed" in n or "errors" in n}:
            raise bench_report.Unmeasurable(f"the connector has counted {bad}")
        return rows


def compare(report: bench_report.Report, name: str, ours: Rows, theirs: Rows) -> None:
    def on_scheduler(cost: collections.Counter[str]) -> float:
        return cost["scheduler"] + cost["lookup"]

    for row, cost in ours.items():
        what, other = f"{name}, {row}", theirs[row]
        if row.startswith("lookup"):
            whole = on_scheduler(cost) + cost["client"] + cost["node"]
            report.figures[f"{what}: all threads and the node, ms"] = 1e3 * whole
            continue
        report.figures[f"{what}: scheduler and lookup thread, ms"] = 1e3 * on_scheduler(cost)
        ratio = on_scheduler(cost) / on_scheduler(other)
        report.at_most(f"{what}: scheduler and lookup thread / the offloading's", ratio, 0.6)
        if row.startswith("decode"):
            report.figures[f"{what}: worker, ms"] = 1e3 * cost["worker"]
            continue
        if not row.startswith("next turn"):
            report.at_most(f"{what}: steps late", cost["late steps"], 2 * row.startswith("hit"))
        if row == f"hit, {LONG >> 10}k":
            report.figures[f"{what}: worker's longest step, ms"] = 1e3 * cost["longest worker"]
            ratio = cost["longest worker"] / other["longest worker"]
            report.at_most(f"{what}: worker's longest step / the offloading's", ratio, 1)


def measure(options: argparse.Namespace) -> bench_report.Report:
    report = bench_report.Report()
    import_engine()
    for model, ranks in itertools.product(options.models, options.ranks):
        began = time.monotonic()
        ours, theirs = (
            apart(measure_one, c, model, ranks, options) for c in ("terrace", "offloading")
        )
        compare(report, name := f"{model}, {ranks} rank{'s' * (ranks > 1)}", ours, theirs)
        print(f"{name}: {time.monotonic() - began:.0f} s", file=sys.stderr)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    models, numbers = ["dense", "hybrid"], {"nargs": "*", "type": bench_report.positive}
    parser.add_argument("--models", nargs="+", default=models, choices=models)
    parser.add_argument("--ranks", nargs="+", type=int, default=[1, 8], choices=[1, 2, 4, 8])
    parser.add_argument("--tokens", default=[8192, 32768, LONG], help="of prompts", **numbers)
    parser.add_argument("--contexts", default=[2048, 32768], help="of decode", **numbers)
    parser.add_argument("--package", metavar="COMMIT", help="measure that commit's connector")


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
