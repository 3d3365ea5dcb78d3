#!/usr/bin/env python3
"""Compares the default eviction policy with LRU on a full node with real tiers. An engine without a
model replays whole conversations of a trace, faster than they were recorded, with the calls of the
vLLM connector. Each cell runs with both policies on the same requests. `terrace sim` predicts the
lead of dense cells.

Run it with the Python of `tools/engine-environment vllm`:
python python/benchmarks/whole_prompts.py --traces FOLDER"""

from __future__ import annotations

import argparse
import collections
import concurrent.futures
import hashlib
import heapq
import itertools
import json
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import bench_report
import cluster_hits
import terrace
from serving_parts.traffic import FILES
from terrace import programs
from terrace.local_node import LocalNode
from whole_prompts_parts.audit import Audit
from whole_prompts_parts.engine import BLOCK_TOKENS, RUN_BLOCKS, RUN_BYTES, STEP_BLOCKS, Engine

_NVME_PER_DRAM, _NVME_MIB_MIN = 4, 64
_TURNOVERS = 4  # of the node's capacity, at least
_PREFILLS = 1.0  # at a time, on average
_BLOCKS_MAX = 128  # of a prompt
_TURNS_MAX = 16  # of a conversation
_TRACE_SECONDS = 3600
_WARM_SHARE = 1 / 3  # of the requests, which are not counted
_LISTINGS = 8


@dataclass(frozen=True)
class Cell:
    trace: str
    model: str
    dram_mib: int
    has_nvme: bool

    @property
    def nvme_mib(self) -> int:
        return max(_NVME_MIB_MIN, _NVME_PER_DRAM * self.dram_mib) if self.has_nvme else 0

    @property
    def steps(self) -> float:
        """The saves of so many steps fill DRAM."""
        return (self.dram_mib << 20) / (STEP_BLOCKS // RUN_BLOCKS * RUN_BYTES)

    def __str__(self) -> str:
        tiers = f"DRAM of {self.steps:.0f} steps" + (" with NVMe" if self.has_nvme else "")
        return f"{self.trace}, {self.model}, {tiers}"


def sample(
    trace: cluster_hits.Trace, cell: Cell, seed: int, options: argparse.Namespace
) -> list[cluster_hits.Request]:
    """Whole conversations, until the node would be full several times."""
    turns = collections.defaultdict(list)
    for request in trace.requests:
        if (
            len(request.blocks) >= 2 and request.time_s < _TRACE_SECONDS
        ):  # all share the first block
            session = request.session or str(request.blocks[1])
            turns[session].append(
                replace(request, session=session, blocks=request.blocks[:_BLOCKS_MAX])
            )
    wanted = _TURNOVERS * (max(cell.dram_mib, cell.nvme_mib) << 20) // RUN_BYTES * RUN_BLOCKS
    chosen, blocks = list[cluster_hits.Request](), set[int]()
    for conversation in random.Random(seed).sample(list(turns.values()), len(turns)):
        if len(chosen) >= options.requests and len(blocks) >= wanted:
            break
        chosen += conversation[:_TURNS_MAX]
        blocks.update(*(each.blocks for each in conversation[:_TURNS_MAX]))
    chosen.sort(key=lambda each: each.time_s)
    seconds = options.seconds * len(chosen) / options.requests
    begin, scale = chosen[0].time_s, seconds / (chosen[-1].time_s - chosen[0].time_s)
    return [replace(each, time_s=(each.time_s - begin) * scale) for each in chosen]


def replay(engine: Engine, audit: Audit, requests: Sequence[cluster_hits.Request]) -> None:
    """The order of all steps follows from the trace, also on a machine that is too slow for it."""
    distinct = len({block for each in requests for block in each.blocks})
    step_seconds = _PREFILLS * requests[-1].time_s / (distinct / STEP_BLOCKS + len(requests))
    warm = round(len(requests) * _WARM_SHARE)
    listings = range(warm, len(requests), -(-(len(requests) - warm) // _LISTINGS))
    turns = collections.defaultdict[str, collections.deque[int]](collections.deque)
    for number, request in enumerate(requests):
        turns[request.session].append(number)
    due = sorted((requests[its[0]].time_s, its.popleft()) for its in turns.values())
    running: dict[int, tuple[list[bytes], Iterator[None]]] = {}
    start = time.monotonic()
    while due:
        now, number = heapq.heappop(due)
        start = max(start, time.monotonic() - now - 0.2)  # so that a delay becomes no burst
        time.sleep(max(0, start + now - time.monotonic()))
        if number not in running:
            if number == warm:
                engine.counts.subtract(asked=engine.counts["asked"], hit=engine.counts["hit"])
            if number in listings:
                audit.list_node(prompt for prompt, _ in running.values())
            prompt = [hashlib.sha256(b"%d" % each).digest() for each in requests[number].blocks]
            audit.add(prompt)
            running[number] = prompt, engine.serve(prompt)
        if next(running[number][1], "ended") is None:
            heapq.heappush(due, (now + step_seconds, number))
        else:
            del running[number]
            if later := turns[requests[number].session]:  # a turn waits for the one before it
                heapq.heappush(due, (max(now, requests[later[0]].time_s), later.popleft()))


def on_node(
    cell: Cell, policy: str, requests: Sequence[cluster_hits.Request], folder: pathlib.Path | None
) -> dict[str, float]:
    """In percent."""
    with tempfile.TemporaryDirectory(dir=folder) as data:
        nvme = ("--data-directory", data, "--nvme-bytes", f"{cell.nvme_mib}MiB")
        options = ("--dram-bytes", f"{cell.dram_mib}MiB", *(nvme if cell.has_nvme else ()))
        node = LocalNode(*options, *(("--policy", "lru") if policy == "lru" else ()))
        try:
            with terrace.Client(
                node.endpoint, device="cpu", load_ring_bytes=16 << 20, save_ring_bytes=16 << 20,
                open_timeout=30, wait_for_node=True,
            ) as client:  # fmt: skip
                engine = Engine(client, cell.model == "hybrid")
                replay(engine, audit := Audit(engine), requests)
        finally:
            node.kill()
    if engine.counts["loads failed"]:
        raise bench_report.Unmeasurable(f"{cell}, {policy}: a load of a leased hit has failed")
    return {
        "hits": 100 * engine.counts["hit"] / engine.counts["asked"],
        "refused": 100 * engine.counts["refused"] / engine.counts["saved"],
        "unreachable": 100 * audit.unreachable_bytes / audit.stored_bytes,
    }


def predicted_lead(cell: Cell, requests: Sequence[cluster_hits.Request]) -> float:
    """In points. The simulator's blocks are the runs."""
    runs = [request.blocks[RUN_BLOCKS - 1 :: RUN_BLOCKS] for request in requests]
    tokens, distinct = RUN_BLOCKS * BLOCK_TOKENS, len(set(itertools.chain(*runs)))
    lines = [f"# block_tokens={tokens}\n"] + [
        f"{request.time_s:.3f}\t0\t-1\t-1\t{len(own) * tokens}\t0\t{','.join(map(str, own))}\n"
        for request, own in zip(requests, runs, strict=True)
        if own
    ]
    sizes = [
        min(100, 100 * (mib << 20) / RUN_BYTES / distinct) for mib in (cell.dram_mib, cell.nvme_mib)
    ]
    with tempfile.NamedTemporaryFile("w", suffix=".kvt") as trace:
        trace.writelines(lines)
        trace.flush()
        said = subprocess.run(
            [programs.path_of("terrace"), "sim", "--json", "--trace", trace.name, "--shards", "8",
             "--policy", "learned,lru", "--dram-percent", str(sizes[0]), "--nvme-percent",
             str(sizes[1])],
            stdout=subprocess.PIPE, check=True,
        )  # fmt: skip
    rows = json.loads(said.stdout)["policies"]
    learned, lru = (row["dram_prefix_hits"] + row["nvme_prefix_hits"] for row in rows)
    return float(100 * (learned - lru) * RUN_BLOCKS / sum(len(each.blocks) for each in requests))


def add_cell(
    report: bench_report.Report,
    cell: Cell,
    runs: dict[str, list[dict[str, float]]],
    predicted: float | None,
) -> None:
    ours, lru = (
        {what: statistics.mean(run[what] for run in its) for what in its[0]}
        for its in runs.values()
    )
    report.figures |= {f"{cell}: hit tokens (%)": ours["hits"]}
    report.figures |= {f"{cell}: {what} of lru (%)": value for what, value in lru.items()}
    report.at_least(f"{cell}: lead over lru (points)", ours["hits"] - lru["hits"], -0.5)
    report.at_most(f"{cell}: unreachable bytes (%)", ours["unreachable"], 3)
    report.at_most(f"{cell}: refused saves (%)", ours["refused"], 0.1)
    if predicted is not None:
        report.figures[f"{cell}: predicted lead (points)"] = predicted
    if predicted is not None and predicted >= 1:
        share = (ours["hits"] - lru["hits"]) / predicted
        report.at_least(f"{cell}: share of the predicted lead", share, 0.8)


def measure(options: argparse.Namespace) -> bench_report.Report:
    cells = [
        Cell(*each)
        for each in itertools.product(options.only, options.models, options.dram_mib, (False, True))
        if ("nvme" if each[3] else "dram") in options.tiers
    ]
    try:
        traces = {
            name: cluster_hits.read_trace(options.traces / FILES[name], 0) for name in options.only
        }
    except (ValueError, subprocess.CalledProcessError) as error:
        raise bench_report.Unmeasurable(error) from None
    report, seeds = bench_report.Report(), range(1, options.rounds + 1)
    with concurrent.futures.ProcessPoolExecutor(options.jobs) as pool:
        samples = {
            cell: [sample(traces[cell.trace], cell, seed, options) for seed in seeds]
            for cell in cells
        }
        started = {
            (cell, seed, policy): pool.submit(on_node, cell, policy, requests, options.folder)
            for cell in cells
            for seed, requests in zip(seeds, samples[cell], strict=True)
            for policy in ("default", "lru")
        }
        for cell in cells:
            runs = {
                policy: [started[cell, seed, policy].result() for seed in seeds]
                for policy in ("default", "lru")
            }
            leads = [predicted_lead(cell, each) for each in samples[cell] if cell.model == "dense"]
            add_cell(report, cell, runs, statistics.mean(leads) if leads else None)
            shown = {
                name: [[round(v, 1) for v in run.values()] for run in its]
                for name, its in runs.items()
            }
            print(f"{cell}: hits, refused and unreachable by seed {shown}", file=sys.stderr)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    add, positive = parser.add_argument, bench_report.positive
    add("--traces", type=pathlib.Path, required=True, help=f"has {' and '.join(FILES.values())}")
    add("--only", nargs="+", choices=FILES, default=list(FILES))
    add("--models", nargs="+", choices=("dense", "hybrid"), default=["dense", "hybrid"])
    add("--tiers", nargs="+", choices=("dram", "nvme"), default=["dram", "nvme"])
    add("--dram-mib", nargs="+", type=positive, default=[5, 32, 256], help="a step saves 1.1 MiB")
    add("--requests", type=positive, default=1000, help="of a run, at least")
    add("--seconds", type=positive, default=30, help="for so many requests")
    add("--jobs", type=positive, default=4, help="runs at a time")
    add("--folder", type=pathlib.Path, help="for the data files; by default a temporary one")
    parser.set_defaults(rounds=3)


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
