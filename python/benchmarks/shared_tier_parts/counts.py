"""Counts hits, requests and bytes in a bucket that takes 20 ms more for each request."""

from __future__ import annotations

import contextlib
import json
import math
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import bench_report
from sharded_engine import SHARDS, Prompt, prompt_of
from shared_media import Bucket, Relay
from terrace import programs

from shared_tier_parts.host import TURN_RUNS, Host, paced_turns

_DELAY_SECONDS = 0.02
_PAUSE_SECONDS = 10  # of the conversations that a fresh node must hit
_HISTORY_RUNS = 4
_LARGE_OBJECT_BYTES = 128 << 10
_LARGE_RUNS = 32  # 8,192 tokens
_READ_BYTES = 8 << 20
_HITS_AT_ONCE = 32
_WRITERS = 4
_SIZE_LIMIT_MIB = 256
_SIZE_PERIOD_SECONDS = 0.5


class Counts:
    """Each method adds its targets to the report."""

    def __init__(self, bucket: Bucket, report: bench_report.Report, title: str) -> None:
        self._bucket = bucket
        self._report = report
        self._title = title

    @contextlib.contextmanager
    def _host(self, **options: Any) -> Iterator[tuple[Host, Relay]]:
        with (
            self._bucket.relay(_DELAY_SECONDS) as relay,
            Host(self._bucket.options_at(relay.port), **options) as host,
        ):
            yield host, relay

    def _segment_sizes(self) -> dict[str, int]:
        files = self._bucket.sizes().items()
        return {name: size for name, size in files if name.startswith("segments/")}

    def add_history(self, prompts: int) -> None:
        """Short ones that never return. Each becomes a file."""
        with Host(self._bucket.options, dram="1GiB") as host:
            host.publish(prompt_of(f"old-{number}", _HISTORY_RUNS) for number in range(prompts))
        if len(self._segment_sizes()) < prompts:
            raise bench_report.Unmeasurable(f"the node has not published {prompts} prompts")

    def conversations(self, seconds: float) -> dict[str, Prompt]:
        """On a node whose DRAM holds half of a pause. Returns the last prompt of each session."""
        prompts: dict[str, Prompt] = {}
        hits = 0
        possible = 0
        with self._host() as (host, _):
            for session, prompt in paced_turns("user", seconds):
                hits += host.engine.serve(prompt, session)
                possible += len(prompts.get(session, ()))
                prompts[session] = prompt
            if host.count("hits") < SHARDS * hits / 2:
                raise bench_report.Unmeasurable("most hits did not come from the shared tier")
            time.sleep(_PAUSE_SECONDS)
        self._report.at_least(f"{self._title}: hits / unlimited", hits / possible, 0.95)
        return prompts

    def fresh_node(self, prompts: dict[str, Prompt]) -> None:
        newest = list(prompts.values())[-1]
        with self._host() as (host, relay):
            host.wait_for([newest])
            host.engine.check_load(host.engine.start_load(newest[:1]), newest[:1])
            requests = len(relay.requests)
            share = sum(map(host.engine.load, prompts.values())) / sum(map(len, prompts.values()))
        self._report.at_most(f"{self._title}: requests until a fresh node hits", requests, 50)
        self._report.at_least(f"{self._title}: its hits of paused conversations", share, 0.95)

    def purge(self, prompts: dict[str, Prompt]) -> None:
        (session, prompt), (_, other) = list(prompts.items())[:2]
        with self._host() as (host, relay):
            host.wait_for([prompt, other])
            before = len(relay.requests)
            command = [programs.path_of("terrace"), "--node", host.node.endpoint, "--json"]
            output = subprocess.check_output([*command, "purge", "--session", session, "--yes"])
            requests = relay.requests[before:]
            is_gone = host.engine.load(prompt) == 0 and host.engine.load(other) == len(other)
            if not (json.loads(output)["ok"] and is_gone):
                raise bench_report.Unmeasurable("the purge has not removed exactly its session")
        self._report.at_most(f"{self._title}: files that a purge reads", _reads(requests), 0)
        self._report.figures[f"{self._title}: requests of a purge"] = len(requests)

    def large_hits(self) -> None:
        """One alone, and then many that together exceed the node's DRAM."""
        alone = prompt_of("alone", _LARGE_RUNS)
        others = [prompt_of(f"many-{number}", _LARGE_RUNS // 4) for number in range(_HITS_AT_ONCE)]
        sizes = {"object_bytes": _LARGE_OBJECT_BYTES, "runs_max": sum(map(len, others))}
        known = self._segment_sizes()
        with Host(self._bucket.options, dram="512MiB", **sizes) as host:
            host.publish([alone])
        files = len(self._segment_sizes().keys() - known.keys())
        with Host(self._bucket.options, dram="512MiB", **sizes) as host:
            host.publish(others)
        with self._host(dram="128MiB", **sizes) as (host, relay):
            host.wait_for([alone, *others])
            before = len(relay.requests)
            if host.engine.load(alone) != len(alone):
                raise bench_report.Unmeasurable("a single hit has failed")
            reads = _reads(relay.requests[before:])
            places = [(each, number * len(each)) for number, each in enumerate(others)]
            loads = [(host.engine.start_load(*place), *place) for place in places]
            failed = sum(host.engine.check_load(*load) < len(load[1]) for load in loads)
        ranges = math.ceil(SHARDS * _LARGE_RUNS * _LARGE_OBJECT_BYTES / _READ_BYTES)
        self._report.at_most(f"{self._title}: GETs for a hit", reads, ranges + 2 * files)
        self._report.at_most(f"{self._title}: failed of {_HITS_AT_ONCE} hits at once", failed, 0)

    def size(self, seconds: float) -> None:
        """From the moment at which the writers have first filled the medium."""
        limit = _SIZE_LIMIT_MIB << 20
        shares: list[float] = []
        with ThreadPoolExecutor(_WRITERS) as threads:
            writers = [threads.submit(self._write, number, seconds) for number in range(_WRITERS)]
            while not all(writer.done() for writer in writers):
                shares.append(sum(self._bucket.sizes().values()) / limit)
                time.sleep(_SIZE_PERIOD_SECONDS)
            written = sum(writer.result() for writer in writers)
        if written < 2 * limit:
            raise bench_report.Unmeasurable("the nodes have published less than twice the limit")
        full = shares[len(shares) // 2 :]
        self._report.at_most(f"{self._title}: largest size / limit", max(full), 1.05)
        self._report.at_least(f"{self._title}: smallest size / limit", min(full), 0.95)

    def _write(self, number: int, seconds: float) -> float:
        """Returns the bytes that the node has published."""
        with self._host(dram="64MiB", medium_size=f"{_SIZE_LIMIT_MIB}MiB") as (host, _):
            for turn, _ in enumerate(paced_turns("writer", seconds)):
                host.engine.save(prompt_of(f"writer-{number}-{turn}", TURN_RUNS))
            return host.count("publish_bytes")


def _reads(requests: list[tuple[str, str]]) -> int:
    return sum(method == "GET" and "/segments/" in path for method, path in requests)
