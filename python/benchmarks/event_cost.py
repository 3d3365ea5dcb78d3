"""What events cost. Tenants of one node take turns in putting objects of 4 KiB. Each put evicts an
object, so it makes two events. One tenant has no reader, one a reader that has stopped, and one a
reader in another process. A second tenant without a reader shows the noise.

Then an engine's watch knows --blocks blocks of a node that is killed and started again."""

from __future__ import annotations

import argparse
import contextlib
import itertools
import logging
import multiprocessing
import statistics
import sys
import tempfile
import time
import tracemalloc
from array import array
from collections import deque
from collections.abc import Sequence
from typing import Any

from bench_report import Report, Unmeasurable, positive, ready_node, run

# isort: split
import terrace
from several_nodes import each_key, until
from terrace.engines.core.host_blocks import Change, HostBlocks
from terrace.engines.core.host_watch import HostWatch
from terrace.engines.core.warnings import Warnings

TENANTS = ("none", "none again", "stopped", "reading")
BATCH, DEPTH, BATCHES_PER_TURN = 512, 2, 16
PROMPT_BLOCKS = 256
RAW = terrace.Fingerprint(model_id="bench")


def read_events(endpoint: str, count: Any) -> None:
    """As the vLLM connector does. After a gap `count` is negative."""
    with terrace.Client(endpoint, tenant="reading") as client:
        reader = client.events(endpoint)
        reader.read()
        count.value = 1
        while not (batch := reader.read()).gap:
            count.value += len(batch.keys)
        count.value = -1


class Putter:
    def __init__(self, client: terrace.Client) -> None:
        self._namespace, self._numbers = client.namespace("bench", RAW), itertools.count()
        self._memory = array("B", bytes(4096))
        self.puts = 0

    def turn(self) -> float:
        """Puts per second."""
        objects = [self._memory.buffer_info()] * BATCH
        batches = [
            self._namespace.raw_keys([b"%d" % next(self._numbers) for _ in range(BATCH)])
            for _ in range(BATCHES_PER_TURN)
        ]
        running: deque[terrace.Operation] = deque()
        began = time.perf_counter()
        for keys in batches:
            running.append(self._namespace.put(keys, objects))
            if len(running) == DEPTH:
                running.popleft().wait().check()
        running.popleft().wait().check()
        self.puts += BATCH * BATCHES_PER_TURN
        return BATCH * BATCHES_PER_TURN / (time.perf_counter() - began)


def put_round(tenants: Sequence[str], rates: dict[str, list[float]]) -> None:
    """On a new node, because where a tenant's memory lies changes its speed."""
    with contextlib.ExitStack() as stack:
        node = ready_node("--dram-bytes", "1GiB", "--namespace-bytes-max", "32MiB")
        stack.callback(node.kill)
        context = multiprocessing.get_context("spawn")
        count = context.Value("q", 0, lock=False)
        reader = context.Process(target=read_events, args=(node.endpoint, count))
        reader.start()
        stack.callback(reader.kill)
        until(lambda: count.value, "the reader reads")
        clients = {n: stack.enter_context(terrace.Client(node.endpoint, tenant=n)) for n in tenants}
        clients["stopped"].events(node.endpoint).read()
        putters = {name: Putter(client) for name, client in clients.items()}
        for putter in putters.values():
            putter.turn()  # fills its namespace
        for order in itertools.permutations(tenants):
            for name in order:
                rates[name].append(putters[name].turn())
        time.sleep(0.3)  # for the last events
        if count.value < 1.9 * putters["reading"].puts:
            raise Unmeasurable(f"{count.value} events for {putters['reading'].puts} puts")


def measure_puts(rounds: int, report: Report) -> None:
    rates: dict[str, list[float]] = {name: [] for name in TENANTS}
    for round_ in range(rounds):
        first = round_ % len(TENANTS)
        put_round(TENANTS[first:] + TENANTS[:first], rates)
    report.figures["puts per second without a reader"] = statistics.median(rates["none"])
    report.figures["a second tenant without one"] = Report.ratio(rates["none again"], rates["none"])
    for name in ("stopped", "reading"):
        ratio = Report.ratio(rates[name], rates["none"])
        report.at_least(f"puts with a reader, {name}", ratio, 0.98)


def add_prompts(blocks: HostBlocks, keys: list[bytes]) -> None:
    for at in range(0, len(keys), PROMPT_BLOCKS):
        some = keys[at : at + PROMPT_BLOCKS]
        hashes = [key[::-1] for key in some]
        blocks.add_prompt(hashes, zip(some), lambda _: (array("I", range(16)), None, None))


def measure_restart(count: int, rounds: int, report: Report) -> None:
    known = 0

    def tell(changes: list[Change]) -> None:
        nonlocal known
        known += sum(len(change.blocks) * (1 if change.stored else -1) for change in changes)
        watch.told()

    def seconds_until(blocks: int) -> float:
        began = time.monotonic()
        until(lambda: known == blocks, f"{blocks} blocks are announced")
        return time.monotonic() - began

    with contextlib.ExitStack() as stack:
        disk = ("--data-directory", stack.enter_context(tempfile.TemporaryDirectory()))
        node = stack.enter_context(
            ready_node(*disk, "--nvme-bytes", str(max(count << 14, 1 << 28)))
        )
        client = stack.enter_context(terrace.Client(node.endpoint, open_timeout=1))
        namespace, blocks = client.namespace("bench", RAW), HostBlocks(count)
        keys = namespace.raw_keys([b"%d" % number for number in range(count)])
        for at in range(0, len(keys), 32 * BATCH):
            some = keys[at : at + 32 * BATCH]
            namespace.put(some, [b"1"] * (len(some) // 32), durability="nvme").wait().check()
        tracemalloc.start()
        add_prompts(blocks, each_key(keys))
        report.figures["bytes per block"] = tracemalloc.get_traced_memory()[0] / count
        tracemalloc.stop()
        watch = HostWatch(client, blocks, "", tell, Warnings(logging.getLogger()))
        watch.use([namespace])
        stack.callback(watch.close)
        seconds_until(count)
        withdrawn, announced = [], []
        for _ in range(rounds):
            node.kill()
            withdrawn.append(seconds_until(0))
            node.start()
            announced.append(seconds_until(count))
    report.at_most("seconds from a kill until all are withdrawn", statistics.median(withdrawn), 2)
    report.at_most(
        "seconds from the start until all are announced", statistics.median(announced), 2
    )


def main(options: argparse.Namespace) -> Report:
    report = Report()
    measure_puts(options.rounds, report)
    measure_restart(options.blocks, options.rounds, report)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--blocks", type=positive, default=1 << 18, help="that an engine remembers")


if __name__ == "__main__":
    sys.exit(run(__doc__, add_options, main))
