#!/usr/bin/env python3
"""The shared tier's hits, requests, size and speed, with real nodes and a real S3 server.

The counts run after a history of N prompts and of 10 N, in a bucket that takes 20 ms more for each
request. The reads run from a directory and from the server without that delay. Put --folder on a
drive, not in memory. docs/design/shared-tier.md has the method.

    tools/dev/seaweedfs
    python/benchmarks/shared_tier.py
    python/benchmarks/shared_tier.py --parts reads --server ceph"""

from __future__ import annotations

import argparse
import pathlib
import sys
import tempfile

import bench_report
from sharded_engine import WrongBytesError
from shared_media import S3_SERVERS, Bucket, Directory, S3Server
from shared_tier_parts import read_rate
from shared_tier_parts.counts import Counts

_PARTS = ("counts", "size", "reads")
_CONVERSATION_SECONDS = 30
_SIZE_SECONDS = 30


def measure_parts(options: argparse.Namespace, folder: pathlib.Path) -> bench_report.Report:
    report = bench_report.Report()
    with S3Server(options.server, folder) as server:
        for prompts in options.history if {"counts", "size"} & set(options.parts) else ():
            print(f"after {prompts} prompts", file=sys.stderr)
            counts = Counts(Bucket(server), report, f"after {prompts} prompts")
            counts.add_history(prompts)
            if "counts" in options.parts:
                sessions = counts.conversations(_CONVERSATION_SECONDS)
                counts.fresh_node(sessions)
                counts.purge(sessions)
                counts.large_hits()
            if "size" in options.parts:
                counts.size(_SIZE_SECONDS)
        if "reads" in options.parts:
            print("reads", file=sys.stderr)
            read_rate.compare(Directory(folder), options.rounds, report, "directory")
            read_rate.compare(Bucket(server), options.rounds, report, options.server)
    return report


def measure(options: argparse.Namespace) -> bench_report.Report:
    with tempfile.TemporaryDirectory(dir=options.folder) as folder:
        try:
            return measure_parts(options, pathlib.Path(folder))
        except WrongBytesError as error:
            raise bench_report.Unmeasurable(f"wrong bytes in {error}") from None


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    positive = bench_report.positive
    add("--parts", nargs="+", choices=_PARTS, default=_PARTS, help="[all]")
    add("--history", nargs="+", type=positive, default=[100, 1000], help="prompts %(default)s")
    add("--server", choices=S3_SERVERS, default="seaweedfs", help="[%(default)s]")
    add("--folder", default=bench_report.ROOT / "build", help="for all files [%(default)s]")


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
