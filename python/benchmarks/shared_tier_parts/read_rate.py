"""Compares a fresh node's loads with a plain parallel reader of the same files."""

from __future__ import annotations

import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import bench_report
from sharded_engine import Prompt, prompt_of
from shared_media import Bucket, Directory

from shared_tier_parts.host import Host

_OBJECT_BYTES = 1 << 20
_PROMPTS = 4
_RUNS = 16  # of a prompt
_DRAM = "1GiB"
_READ_BYTES = 8 << 20
_READERS = (4, 16)  # the faster number counts
_START_SECONDS = 1.5  # in which a node touches its memory
_RATIO_MIN = 0.8


def _plain_seconds(medium: Directory | Bucket, readers: int) -> float:
    files = {name: size for name, size in medium.sizes().items() if name.startswith("segments/")}
    memory = {name: memoryview(bytearray(b"\1" * size)) for name, size in files.items()}
    ranges = [(name, at) for name, size in files.items() for at in range(0, size, _READ_BYTES)]

    def read(place: tuple[str, int]) -> None:
        name, offset = place
        medium.read(name, offset, memory[name][offset : offset + _READ_BYTES])

    medium.drop_caches()
    with ThreadPoolExecutor(readers) as threads:
        began = time.perf_counter()
        list(threads.map(read, ranges))
        return time.perf_counter() - began


def _host(medium: Directory | Bucket) -> Host:
    return Host(medium.options, dram=_DRAM, object_bytes=_OBJECT_BYTES, runs_max=_PROMPTS * _RUNS)


def _load_seconds(medium: Directory | Bucket, prompts: list[Prompt]) -> float:
    """Until all bytes are in the engine's memory."""
    with _host(medium) as host:
        host.wait_for(prompts)
        time.sleep(_START_SECONDS)
        places = [(prompt, number * _RUNS) for number, prompt in enumerate(prompts)]
        medium.drop_caches()
        began = time.perf_counter()
        loads = [(host.engine.start_load(*place), *place) for place in places]
        for load, *_ in loads:
            load.wait()
        seconds = time.perf_counter() - began
        if any(host.engine.check_load(*load) < _RUNS for load in loads):
            raise bench_report.Unmeasurable("a load from the shared tier has failed")
    return seconds


def compare(
    medium: Directory | Bucket, rounds: int, report: bench_report.Report, title: str
) -> None:
    """The medium must be empty."""
    prompts: list[Prompt] = [prompt_of(number, _RUNS) for number in range(_PROMPTS)]
    with _host(medium) as host:
        host.publish(prompts)
    megabytes = sum(medium.sizes().values()) / 1e6
    plain = []
    ours = []
    for _ in range(rounds):
        plain.append(megabytes / min(_plain_seconds(medium, readers) for readers in _READERS))
        ours.append(megabytes / _load_seconds(medium, prompts))
    report.figures[f"{title}: plain reader, MB/s"] = statistics.median(plain)
    report.figures[f"{title}: loads, MB/s"] = statistics.median(ours)
    report.at_least(f"{title}: loads / plain reader", report.ratio(ours, plain), _RATIO_MIN)
