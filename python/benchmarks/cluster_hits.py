#!/usr/bin/env python3
"""Measures how much of the learned policy's lead over LRU a cluster keeps. Real nodes and a real
controller serve a trace: one node, and a cluster with the same total memory; one request at a time,
and 64. The engine puts and fetches single blocks. Unlike the vLLM connector, it saves no runs and
states no positions.

python python/benchmarks/cluster_hits.py --trace mooncake_conversation.kvt.zst

Exit codes: 0 done; 1 a target was missed; 2 the run failed, so the figures say nothing."""

from __future__ import annotations

import argparse
import collections
import concurrent.futures
import contextlib
import dataclasses
import http.client
import itertools
import json
import multiprocessing
import pathlib
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Any

from bench_report import Report

# isort: split
import terrace  # bench_report has put it on the path
from terrace.local_node import LocalNode

SHARE_MIN = 0.8  # of one node's lead
FULLEST_MAX = 1.25  # times the mean
OBJECT_BYTES = 1024  # a node stores it in 8 KiB
KEY_BYTES = 32
KEYS_MAX = 512  # of a fetch or put
LEASE_SECONDS = 10
READY_SECONDS = 60
FLEET_VERSION = "terrace_server_controller_parameters_version"  # absent without a controller
# The defaults of a node and the controller. The benchmark shortens them as it does the trace.
EXCHANGE_MS, MERGE_MS = 15_000, 10_000


@dataclasses.dataclass(frozen=True)
class Request:
    time_s: float
    turn: int
    session: str
    input_tokens: int
    output_tokens: int
    blocks: list[int]  # the full ones: the connector stores no others


@dataclasses.dataclass(frozen=True)
class Trace:
    block_tokens: int
    requests: list[Request]


@dataclasses.dataclass(frozen=True)
class Setup:
    at_a_time: int
    nodes: int
    policy: str


def block_ids(text: str) -> Iterator[int]:
    for run in filter(None, text.split(",")):
        first, _, last = run.partition("-")
        yield from range(int(first), int(last or first) + 1)


def read_trace(path: pathlib.Path, count: int, *, block_tokens: int | None = None) -> Trace:
    """The first requests of a file in the format .kvt (docs/reference/traces.md). With
    `block_tokens`, blocks of another size raise ValueError."""
    data = path.read_bytes()
    if path.suffix == ".zst":
        data = subprocess.run(["zstd", "-dc"], input=data, capture_output=True, check=True).stdout
    tokens = 512
    requests: list[Request] = []
    for number, line in enumerate(data.decode("utf-8-sig", errors="replace").splitlines(), 1):
        try:
            if line.startswith("# block_tokens="):
                tokens = int(line.split()[1].partition("=")[2])
            if line.startswith("#") or not line.strip():
                continue
            time_s, _, turn, session, input_tokens, output_tokens, ids = line.split("\t")
            blocks = list(itertools.islice(block_ids(ids), int(input_tokens) // tokens))
            tags = max(int(turn), 0), "" if session == "-1" else session
            lengths = int(input_tokens), int(output_tokens)
            requests.append(Request(float(time_s), *tags, *lengths, blocks))
        except (ValueError, ZeroDivisionError) as error:
            raise ValueError(f"{path}:{number}: not a line of a .kvt trace: {error}") from None
        if block_tokens not in (None, tokens):
            raise ValueError(f"{path} has blocks of {tokens} tokens, not {block_tokens}")
        if len(requests) == count:
            break
    if not any(request.blocks for request in requests):
        raise ValueError(f"{path}: no request has a full block")
    return Trace(tokens, requests)


def leading(codes: Sequence[int]) -> int:
    return next((i for i, code in enumerate(codes) if code != terrace.Status.OK), len(codes))


@dataclasses.dataclass
class Served:
    """A request in the engine."""

    request: Request
    keys: list[bytes]  # by rank
    lookup: terrace.Operation
    loads: list[list[terrace.Operation]] = dataclasses.field(default_factory=list)  # by rank


class Engine:
    """A scheduler that looks prompts up, and a worker with a client of its own."""

    def __init__(self, clients: Sequence[terrace.Client], tokens: int, ranks: int) -> None:
        model = terrace.Fingerprint("trace", tensor_parallel=ranks, tokens_per_chunk=tokens)
        self._client = clients[0]
        self._scheduler, self._worker = (client.namespace("trace", model) for client in clients)
        self._tokens, self._ranks = tokens, ranks
        # All objects have the same bytes, so all operations can share their memory.
        self._source = [bytearray(OBJECT_BYTES) for _ in range(KEYS_MAX)]
        self._target = [bytearray(OBJECT_BYTES) for _ in range(KEYS_MAX)]
        self.hits: list[tuple[Request, int]] = []  # in tokens
        self.failed_puts = 0

    def serve(self, requests: Sequence[Request]) -> None:
        """All requests are in each step at the same time."""
        batch = [self._look_up(request) for request in requests if request.blocks]
        for served in batch:
            self._load(served)
        for served in batch:
            self._count_hits(served)
        for put in [put for served in batch for put in self._save(served)]:
            stored = (terrace.Status.OK, terrace.Status.ALREADY_EXISTS)
            self.failed_puts += sum(code not in stored for code in put.wait().codes)
        for served in batch:
            self._scheduler.report_output(served.keys[0][-KEY_BYTES:], served.request.output_tokens)

    def _look_up(self, request: Request) -> Served:
        keys = [
            self._scheduler.raw_keys([b"%d/%d" % (block, rank) for block in request.blocks])
            for rank in range(self._ranks)
        ]
        lookup = self._client.lookup_prompt(
            [terrace.Part(self._scheduler, its) for its in keys],
            prompt_tokens=request.input_tokens,
            tags=terrace.Retention(session=request.session, turn=request.turn),
            lease=LEASE_SECONDS,
        )
        return Served(request, keys, lookup)

    def _found(self, served: Served) -> list[Sequence[int]]:
        """The lookup's codes, by rank."""
        result, count = served.lookup.wait(), len(served.request.blocks)
        if result.status is not terrace.Status.NOT_FOUND:
            result.check()
        return [result.codes[rank * count : (rank + 1) * count] for rank in range(self._ranks)]

    def _load(self, served: Served) -> None:
        usable = min(map(leading, self._found(served)))
        place = served.lookup.wait().place
        for keys in served.keys:
            served.loads.append([])
            for first in range(0, usable, KEYS_MAX):
                some = keys[first * KEY_BYTES : min(first + KEYS_MAX, usable) * KEY_BYTES]
                buffers = self._target[: len(some) // KEY_BYTES]
                served.loads[-1].append(self._worker.fetch(some, buffers, place=place))

    def _count_hits(self, served: Served) -> None:
        loaded = [[code for load in its for code in load.wait().codes] for its in served.loads]
        self.hits.append((served.request, self._tokens * min(map(leading, loaded))))
        if lease := served.lookup.wait().lease:
            self._client.release(lease)

    def _save(self, served: Served) -> Iterator[terrace.Operation]:
        place = served.lookup.wait().place
        for keys, codes in zip(served.keys, self._found(served), strict=True):
            missing = [i for i, code in enumerate(codes) if code != terrace.Status.OK]
            for first in range(0, len(missing), KEYS_MAX):
                some = missing[first : first + KEYS_MAX]
                packed = b"".join(keys[i * KEY_BYTES : (i + 1) * KEY_BYTES] for i in some)
                yield self._worker.put(packed, self._source[: len(some)], place=place)


def start_controller(stack: contextlib.ExitStack, speed: float) -> str:
    """Returns its endpoint."""
    period = ("--merge-period-ms", str(round(MERGE_MS / speed)))
    return stack.enter_context(LocalNode(*period, program="terrace-controller")).endpoint


def start_nodes(
    stack: contextlib.ExitStack, setup: Setup, options: argparse.Namespace
) -> list[LocalNode]:
    mib = options.memory_mib * options.ranks // setup.nodes
    flags = ["--policy", setup.policy, "--dram-bytes", f"{mib}MiB", "--io-threads", "1"]
    if setup.nodes > 1:
        flags += ["--join", start_controller(stack, options.speed)]
        flags += ["--controller-period-ms", str(round(EXCHANGE_MS / options.speed))]
    nodes = []
    for name in (f"node-{number}" for number in range(setup.nodes)):
        nodes.append(LocalNode(*flags, "--node-id", name, "--failure-domain", name))
        stack.callback(nodes[-1].kill)
    return nodes


def connect(stack: contextlib.ExitStack, nodes: Sequence[LocalNode]) -> terrace.Client:
    """Starts from one node, and waits until the client knows all."""
    client = terrace.Client(nodes[0].endpoint, wait_for_node=True, open_timeout=READY_SECONDS)
    stack.enter_context(client)
    end = time.monotonic() + READY_SECONDS
    while (up := sum(node.up and node.state == "up" for node in client.nodes())) < len(nodes):
        if time.monotonic() > end:
            raise RuntimeError(f"{up} of {len(nodes)} nodes are up after {READY_SECONDS} s")
        time.sleep(0.1)
    return client


def metrics_of(node: LocalNode) -> dict[str, float]:
    """The sum of each metric's series. "NAME found" has those with result="found"."""
    connection = http.client.HTTPConnection("127.0.0.1", node.metrics_port, timeout=READY_SECONDS)
    with contextlib.closing(connection):
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    sums: dict[str, float] = collections.defaultdict(float)
    for line in lines:
        if line and not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            found = " found" if 'result="found"' in series else ""
            sums[series.partition("{")[0] + found] += float(value)
    return dict(sums)


def replay(engine: Engine, trace: Trace, at_a_time: int, speed: float) -> float:
    """Returns how many times as fast as the trace it really was."""
    requests, begin = trace.requests, time.monotonic()
    for first in range(0, len(requests), at_a_time):
        batch = requests[first : first + at_a_time]
        due = begin + (batch[-1].time_s - requests[0].time_s) / speed
        time.sleep(max(0, due - time.monotonic()))
        engine.serve(batch)
    return (requests[-1].time_s - requests[0].time_s) / (time.monotonic() - begin)


def hit_percent(engine: Engine, requests: Sequence[Request]) -> float:
    counted = set(map(id, requests))
    hits = sum(tokens for request, tokens in engine.hits if id(request) in counted)
    return 100 * hits / max(sum(request.input_tokens for request in requests), 1)


def measure(setup: Setup, trace: Trace, options: argparse.Namespace) -> dict[str, Any]:
    with contextlib.ExitStack() as stack:
        nodes = start_nodes(stack, setup, options)
        engine = Engine(
            [connect(stack, nodes) for _ in range(2)], trace.block_tokens, options.ranks
        )
        speed = replay(engine, trace, setup.at_a_time, options.speed)
        metrics = [metrics_of(node) for node in nodes]

    def each(name: str) -> list[int]:
        return [round(its[f"terrace_{name}"]) for its in metrics]

    tokens = sum(request.input_tokens for request in trace.requests)
    objects, written = each("storage_objects"), each("server_put_bytes_total")
    return dataclasses.asdict(setup) | {
        "hit_percent": hit_percent(engine, trace.requests),
        "second_half": hit_percent(engine, trace.requests[len(trace.requests) // 2 :]),
        "counted_percent": 100 * sum(each("server_requested_tokens_total found")) / tokens,
        "blocks": sum(objects) // options.ranks,
        "fullest": max(objects) * len(nodes) / max(sum(objects), 1),
        "most_written": max(written) * len(nodes) / max(sum(written), 1),
        "guard_switches": sum(each("storage_lru_order_begins_total")),
        "not_learned": sum(each("server_learning_skipped_requests_total")),
        "merges": round(min(its.get(FLEET_VERSION, 0) for its in metrics)),
        "failed_puts": engine.failed_puts,
        "speed": speed,
    }


def summary_of(runs: Sequence[dict[str, Any]], nodes: int) -> dict[str, Any]:
    hits = {(run["at_a_time"], run["nodes"], run["policy"]): run["hit_percent"] for run in runs}
    shares = {}
    for count in sorted({run["at_a_time"] for run in runs}):
        one, all_ = (hits[count, n, "learned"] - hits[count, n, "lru"] for n in (1, nodes))
        shares[count] = all_ / one if one > 0 else 0.0
    switches = sum(run["guard_switches"] for run in runs)
    fullest = max(run["fullest"] for run in runs)
    return {"shares": shares, "guard_switches": switches, "fullest": fullest}


def judge(summary: dict[str, Any], nodes: int) -> Report:
    report = Report()
    for count, share in summary["shares"].items():
        what = f"{count} at a time: lead over LRU on {nodes} nodes / that on one node"
        report.at_least(what, share, SHARE_MIN)
    report.at_most("switches of a guard to LRU", summary["guard_switches"], 0)
    report.at_most("fullest node / the mean", summary["fullest"], FULLEST_MAX)
    return report


def print_runs(runs: Sequence[dict[str, Any]]) -> None:
    print("  ".join(name.rjust(7) for name in runs[0]))
    for run in runs:
        cells = {name: f"{v:.2f}" if isinstance(v, float) else str(v) for name, v in run.items()}
        print("  ".join(cell.rjust(max(len(name), 7)) for name, cell in cells.items()))
    print("\nhit_percent: tokens loaded as a prefix; counted_percent: what the nodes' metrics say")
    print("second_half: hit_percent of the later requests, when the guards have more evidence")


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--trace", type=pathlib.Path, required=True, help="a .kvt or .kvt.zst file")
    add("--requests", type=int, default=6000, help="from the trace's beginning [%(default)s]")
    add("--nodes", type=int, default=8, help="of the cluster [%(default)s]")
    add("--ranks", type=int, default=1, help="objects of each block [%(default)s]")
    add("--memory-mib", type=int, default=32, help="in all, a rank; 128 blocks a MiB [%(default)s]")
    add("--at-a-time", type=int, nargs="+", default=[1, 64], metavar="N", help="requests [1 64]")
    add("--speed", type=float, default=30, help="times as fast as the trace [%(default)s]")
    add("--jobs", type=int, default=2, help="runs at the same time [%(default)s]")
    add("--json", action="store_true", help="print one JSON object")
    options = parser.parse_args()
    counts = [options.requests, options.ranks, options.memory_mib, options.jobs, *options.at_a_time]
    if min(counts) < 1 or options.nodes < 2 or not 1 <= options.speed <= 500:
        parser.error("--nodes must be at least 2, --speed 1 to 500, and other numbers at least 1")
    if options.memory_mib * options.ranks % options.nodes:
        parser.error("--memory-mib times --ranks must be a multiple of --nodes")
    if max(options.at_a_time) * options.ranks > 512:
        parser.error("--at-a-time times --ranks must be at most 512")
    return options


def main() -> int:
    options = parse_options()
    choices = itertools.product(options.at_a_time, (1, options.nodes), ("lru", "learned"))
    context = multiprocessing.get_context("spawn")
    try:
        trace = read_trace(options.trace, options.requests)
        with concurrent.futures.ProcessPoolExecutor(options.jobs, context) as pool:
            setups = itertools.starmap(Setup, choices)
            runs = list(
                pool.map(measure, setups, itertools.repeat(trace), itertools.repeat(options))
            )
    except (OSError, ValueError, RuntimeError, subprocess.SubprocessError, terrace.Error) as error:
        print(f"cluster_hits.py: {error}", file=sys.stderr)
        return 2
    summary = summary_of(runs, options.nodes)
    report = judge(summary, options.nodes)
    if options.json:
        print(json.dumps({"runs": runs, **summary, "targets_met": report.held()}))
    else:
        print_runs(runs)
        print(report.text())
    return 0 if report.held() else 1


if __name__ == "__main__":
    sys.exit(main())
