#!/usr/bin/env python3
"""Measures a fetch of a quarter of a ranked table beside a whole fetch, on a real node. A table has
the shape of 8,192 tokens of SmolLM2-135M: 180 MiB. Each fetch includes reading the table's index.

First all tables lie on NVMe only. Then DRAM has a share of their bytes, and each table is read at a
quarter three times before the bytes from NVMe count."""

from __future__ import annotations

import argparse
import contextlib
import sys
import tempfile
import time
from collections.abc import Iterator

import numpy as np
from bench_report import LocalNode, Report, Unmeasurable, ready_node, run
from cluster_hits import metrics_of

# isort: split
import terrace  # bench_report has put it on the path

SHAPE = terrace.TableShape(heads=90, tokens=8192, row_bytes=256)
TABLES = 10
DEADLINE = 120.0  # seconds
DEVICE_BYTES = "terrace_storage_device_read_bytes_total"


class Tables:
    def __init__(self) -> None:
        random = np.random.default_rng(1)
        self.rows = random.integers(0, 256, SHAPE, np.uint8)
        self.scores = random.random(SHAPE[:2], np.float32)
        self.scores += random.random((SHAPE.heads, 1), np.float32)
        self.into = np.ones((SHAPE.heads * SHAPE.tokens, SHAPE.row_bytes), np.uint8)

    def put(self, store: terrace.RankedStore, count: int) -> None:
        for i in range(count):
            store.put(
                b"%d" % i, SHAPE, self.rows, self.scores, durability="nvme", deadline=DEADLINE
            )

    def fetch(self, store: terrace.RankedStore, number: int, share: float) -> float:
        """Returns the seconds."""
        began = time.perf_counter()
        table = store.find(b"%d" % number)
        budget = table.budget(share)
        into = self.into[: sum(budget)]
        tokens = table.fetch(budget, into, deadline=DEADLINE)
        seconds = time.perf_counter() - began
        heads = np.repeat(range(SHAPE.heads), budget)
        if not np.array_equal(into[::97], self.rows[heads[::97], tokens[::97]]):
            raise Unmeasurable("a fetch returned wrong rows")
        into[::97] = 0
        return seconds


@contextlib.contextmanager
def store_on(folder: str, *options: str) -> Iterator[tuple[LocalNode, terrace.RankedStore]]:
    sizes = ("--data-directory", folder, "--nvme-bytes", "2560MiB", "--scrub-period-s", "0")
    with ready_node(*sizes, *options) as node, terrace.Client(node.endpoint) as client:
        yield node, client.ranked("ranked", terrace.Fingerprint("benchmark"))


def from_nvme(tables: Tables, rounds: int, report: Report) -> None:
    seconds: dict[float, list[float]] = {0.25: [], 1: []}
    read: dict[float, list[float]] = {0.25: [], 1: []}
    with tempfile.TemporaryDirectory() as folder:
        with store_on(folder) as (_, store):
            tables.put(store, 2)
        with store_on(folder, "--promote-hits", "0") as (node, store):
            for number in range(4 * rounds):
                for share in (0.25, 1):
                    before = metrics_of(node).get(DEVICE_BYTES, 0)
                    seconds[share].append(tables.fetch(store, number % 2, share))
                    read[share].append(metrics_of(node)[DEVICE_BYTES] - before)
            if store.tier_bytes["dram"]:
                raise Unmeasurable("a fetch read from DRAM")
    report.figures["whole fetch from NVMe, ms"] = 1000 * float(np.median(seconds[1]))
    report.figures["fetch of 25 %, ms"] = 1000 * float(np.median(seconds[0.25]))
    report.at_most("bytes from the device at 25 %", max(read[0.25]) / SHAPE.bytes, 0.28)
    report.at_most("time at 25 % / whole", report.ratio(seconds[0.25], seconds[1]), 0.35)


def nvme_share(tables: Tables, dram_mib: int) -> float:
    """Of the bytes of fetches at 25 %."""
    with (
        tempfile.TemporaryDirectory() as folder,
        store_on(folder, "--dram-bytes", f"{dram_mib}MiB", "--slab-bytes", "64MiB") as (_, store),
    ):
        tables.put(store, TABLES)
        for turn in range(5):
            if turn == 3:
                store.tier_bytes.update(dram=0, nvme=0)
            for number in range(TABLES):
                tables.fetch(store, number, 0.25)
        return store.tier_bytes["nvme"] / sum(store.tier_bytes.values())


def measure(options: argparse.Namespace) -> Report:
    tables, report = Tables(), Report()
    from_nvme(tables, options.rounds, report)
    for mib in (448, 512):
        share = 100 * (mib << 20) / (TABLES * SHAPE.bytes)
        report.at_most(f"share from NVMe, DRAM for {share:.1f} %", nvme_share(tables, mib), 0)
    return report


if __name__ == "__main__":
    sys.exit(run(__doc__, lambda _: None, measure))
