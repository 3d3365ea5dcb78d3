#!/usr/bin/env python3
"""Runs `lmcache bench l2` with Terrace and with LMCache's own backends for files and for Redis, in
turns. The files stay in the page cache. Each run has an empty store, and compares its bytes.

python python/benchmarks/lmcache_l2.py      # needs LMCache in this Python, and redis-server"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import pathlib
import signal
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from bench_report import Report, Unmeasurable, free_port, positive, ready_node, run, wait_for_port

# isort: split
from terrace.evaluation.process_group import start_group

KEYS = 32  # of one call
CALLS = 5  # of each kind in one run, after one that warms up
OURS, FILES, REDIS = "Terrace", "files", "Redis"
LOAD_MIN = {FILES: 1.2, REDIS: 1.0}  # of our speed over theirs
Adapter = dict[str, Any]


@contextlib.contextmanager
def terrace_adapter(stored_bytes: int) -> Iterator[Adapter]:
    with ready_node("--dram-bytes", str((stored_bytes >> 28) + 1 << 28)) as node:
        yield {
            "type": "native_plugin",
            "module_path": "terrace.engines.lmcache",
            "class_name": "TerraceConnector",
            "adapter_params": {"endpoints": node.endpoint},
        }


@contextlib.contextmanager
def file_adapter(_stored_bytes: int) -> Iterator[Adapter]:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as folder:
        yield {"type": "fs_native", "base_path": folder}


@contextlib.contextmanager
def redis_adapter(_stored_bytes: int) -> Iterator[Adapter]:
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with start_group(command, stdout=subprocess.DEVNULL) as redis:
        try:
            if not wait_for_port(port, redis):
                raise Unmeasurable("redis-server does not listen")
            yield {"type": "resp", "host": "127.0.0.1", "port": port}
        finally:
            os.killpg(redis.pid, signal.SIGKILL)


ADAPTERS = {OURS: terrace_adapter, FILES: file_adapter, REDIS: redis_adapter}


def bench_l2(name: str, object_kib: int) -> dict[str, float]:
    """GB/s of the median store and load."""
    call_bytes = KEYS * object_kib << 10
    with ADAPTERS[name]((CALLS + 1) * call_bytes) as adapter, tempfile.NamedTemporaryFile() as out:
        ran = subprocess.run(
            [
                pathlib.Path(sys.executable).parent / "lmcache", "bench", "l2",
                "--l2-adapter", json.dumps(adapter), "--num-keys", str(KEYS),
                "--data-size-kb", str(object_kib), "--rounds", str(CALLS), "--no-skip-verify",
                "--format", "json", "--output", out.name,
            ],
            env=os.environ | {"LMCACHE_TRACK_USAGE": "false", "PYTHONPATH": sys.path[0]},
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        )  # fmt: skip
        if ran.returncode != 0:
            raise Unmeasurable(f"lmcache bench l2 with {name}:\n{ran.stdout[-3000:]}")
        sections = json.load(out)["metrics"].values()
    rates = {}
    for section in sections:
        verb = section.get("operation", "").lower()
        if verb not in ("store", "load"):
            continue
        if section["total_success"] != KEYS * CALLS:
            raise Unmeasurable(
                f"{name}: {verb} of {section['total_success']} of {KEYS * CALLS} keys"
            )
        rates[verb] = call_bytes / section["duration_p50_ms"] / 1e6
    return rates


def main(options: argparse.Namespace) -> Report:
    rounds = [
        {name: bench_l2(name, options.object_kib) for name in ADAPTERS}
        for _ in range(options.rounds)
    ]
    report = Report()
    for verb in ("load", "store"):
        rates = {name: [each[name][verb] for each in rounds] for name in ADAPTERS}
        for name, each in rates.items():
            report.figures[f"{verb}, {name}, GB/s"] = statistics.median(each)
            if name != OURS:
                least = LOAD_MIN[name] if verb == "load" else 1
                report.at_least(f"{verb}, Terrace / {name}", Report.ratio(rates[OURS], each), least)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--object-kib", type=positive, default=4096, help="size of an object")


if __name__ == "__main__":
    sys.exit(run(__doc__, add_options, main))
