#!/usr/bin/env python3
"""Measures the restarts of a full node with millions of objects. An engine without a model fills
the node with the calls of the vLLM connector: prompts of 64 runs in 8 shards, 256 puts at a time.
The node is then killed once, and stopped in the further rounds. After each start it gets 1 % of new
data, and must still serve its older prompts.

A kill loses the checkpoints that wait for their write, so a small hybrid node misses that target.
An object takes 8 KiB, so the default needs 16 GiB of disk, and twice that with --baseline.
Run it with the Python of `tools/engine-environment vllm`:
python python/benchmarks/large_node.py --baseline FOLDER/bin/terraced"""

from __future__ import annotations

import argparse
import contextlib
import hashlib
import pathlib
import statistics
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass

import bench_report
import terrace
from large_node_parts.measured_node import MeasuredNode
from terrace import programs
from whole_prompts_parts.engine import RUN_BLOCKS, SHARDS, Engine, Sizes

_PROMPT_RUNS = 64
_PROMPT_BLOCKS = _PROMPT_RUNS * RUN_BLOCKS
_PROMPT_OBJECTS = _PROMPT_RUNS * SHARDS
_SIZES = Sizes(block_bytes=1 << 10, state_bytes=4 << 10, step_blocks=32 * RUN_BLOCKS)
_OBJECTS_MIN = 100_000  # so that most prompts have left DRAM
_NEW_SHARE = 0.01  # of the capacity, after each start
_SAMPLED_PROMPTS = 500  # after each start, at least
_OLDEST_SHARE = 0.05  # of the stored prompts, which the new data may evict
_DISPLACED_MIN = 0.8  # of the new objects; the node evicts a little ahead
_EVICTIONS = 'evictions_total{tier="nvme"}'
_PROGRESS_STEPS = 10

_HITS_MIN = 0.98  # of the sample, and after a start of those without it
_TURN_MS_MAX = 10
_START_CPU_MAX = 0.5  # of the baseline's
_MEMORY_MAX = 1.0  # the same


@dataclass(frozen=True)
class Round:
    objects: int
    start_cpu_seconds: float
    memory_mib: float  # after the new data
    longest_turn_ms: float
    hit_share: float


class Subject:
    """A node, and the numbers of the prompts that it has got."""

    def __init__(self, name: str, node: MeasuredNode, *, hybrid: bool, is_baseline: bool) -> None:
        self.name = name
        self.rounds: list[Round] = []
        self.hit_share_without_restart = 0.0
        self._node = node
        self._hybrid = hybrid
        self._is_baseline = is_baseline
        self._saved = 0
        self._capacity = node.capacity_objects // _PROMPT_OBJECTS  # in prompts

    def fill(self) -> None:
        with self._engine() as engine:
            for step in range(1, _PROGRESS_STEPS + 1):
                self._save_new(engine, self._capacity * step // _PROGRESS_STEPS - self._saved)
                print(f"{self.name}: {self._saved} of {self._capacity} prompts", file=sys.stderr)
            self.hit_share_without_restart = self._hits_after_new_data(engine)
        self._node.kill()

    def add_round(self) -> None:
        node = self._node
        node.start()
        cpu_seconds = node.cpu_seconds()
        objects = int(node.metric("recovered_objects"))
        with self._engine() as engine:
            hit_share = self._hits_after_new_data(engine)
        self.rounds.append(
            Round(objects, cpu_seconds, node.memory_mib(), node.longest_turn_ms(), hit_share)
        )
        self._node.stop()
        print(f"{self.name}: {self.rounds[-1]}", file=sys.stderr)

    @contextlib.contextmanager
    def _engine(self) -> Iterator[Engine]:
        with terrace.Client(
            self._node.endpoint,
            device="cpu",
            load_ring_bytes=16 << 20,
            save_ring_bytes=16 << 20,
            open_timeout=60,
            wait_for_node=True,
        ) as client:
            yield Engine(client, self._hybrid, _SIZES)

    def _save_new(self, engine: Engine, prompts: int) -> None:
        for _ in range(prompts):
            _serve(engine, self._saved)
            self._saved += 1
        self._node.wait_for_writes()

    def _displace(self, engine: Engine, prompts: int) -> None:
        """A node that evicts nothing would keep all its hits. The baseline's hits are not judged,
        and its policy may refuse to write new data."""
        before = self._node.metric(_EVICTIONS)
        self._save_new(engine, prompts)
        if self._is_baseline:
            return
        evicted = self._node.metric(_EVICTIONS) - before
        if engine.counts["refused"] or evicted < _DISPLACED_MIN * prompts * _PROMPT_OBJECTS:
            raise bench_report.Unmeasurable(
                f"{self.name}: {prompts} new prompts have displaced only {evicted:.0f} objects,"
                f" and the node has refused {engine.counts['refused']}; the drive may be too slow"
            )

    def _hits_after_new_data(self, engine: Engine) -> float:
        """Of a sample of the older prompts, of all ages. The engine also loads one of them."""
        end = self._saved
        self._displace(engine, max(1, round(_NEW_SHARE * self._capacity)))
        first = self._saved - round((1 - _OLDEST_SHARE) * self._capacity)
        sample = range(first, end, max(1, (end - first) // _SAMPLED_PROMPTS))
        hit_blocks = sum(engine.stored_blocks(_hashes_of(number)) for number in sample)
        _serve(engine, sample[len(sample) // 2])
        if engine.counts["loads failed"]:
            raise bench_report.Unmeasurable(f"{self.name}: a load of a leased hit has failed")
        return hit_blocks / (len(sample) * _PROMPT_BLOCKS)


def _hashes_of(prompt: int) -> list[bytes]:
    return [hashlib.sha256(b"%d/%d" % (prompt, block)).digest() for block in range(_PROMPT_BLOCKS)]


def _serve(engine: Engine, prompt: int) -> None:
    for _ in engine.serve(_hashes_of(prompt)):
        pass


def _add_figures(report: bench_report.Report, subject: Subject) -> None:
    rounds = subject.rounds
    figures = {
        "million objects": statistics.median(each.objects for each in rounds) / 1e6,
        "CPU time of a start (s)": statistics.median(each.start_cpu_seconds for each in rounds),
        "anonymous memory (MiB)": statistics.median(each.memory_mib for each in rounds),
        "longest turn (ms)": statistics.median(each.longest_turn_ms for each in rounds),
        "hits without a restart (%)": 100 * subject.hit_share_without_restart,
        "hits after a start, fewest (%)": 100 * min(each.hit_share for each in rounds),
    }
    report.figures |= {f"{subject.name}: {what}": value for what, value in figures.items()}


def _add_targets(report: bench_report.Report, ours: Subject, baseline: Subject | None) -> None:
    if ours.hit_share_without_restart < _HITS_MIN:
        share = ours.hit_share_without_restart
        raise bench_report.Unmeasurable(f"{ours.name}: only {share:.1%} hit without a restart")
    kept = min(each.hit_share for each in ours.rounds) / ours.hit_share_without_restart
    report.at_least(f"{ours.name}: hits after a start / without it", kept, _HITS_MIN)
    longest = max(each.longest_turn_ms for each in ours.rounds)
    report.at_most(f"{ours.name}: longest turn of all rounds (ms)", longest, _TURN_MS_MAX)
    if baseline is None:
        return
    pairs = list(zip(ours.rounds, baseline.rounds, strict=True))
    cpu = statistics.median(own.start_cpu_seconds / old.start_cpu_seconds for own, old in pairs)
    report.at_most(f"{ours.name}: CPU time of a start / baseline", cpu, _START_CPU_MAX)
    memory = statistics.median(own.memory_mib / old.memory_mib for own, old in pairs)
    report.at_most(f"{ours.name}: memory / baseline", memory, _MEMORY_MAX)


def _measure_model(report: bench_report.Report, model: str, options: argparse.Namespace) -> None:
    """The rounds of the two nodes alternate, and only one node runs at a time."""
    nodes = {model: programs.path_of("terraced")}
    if options.baseline:
        nodes[f"{model}, baseline"] = options.baseline.resolve(strict=True)
    subjects = []
    with contextlib.ExitStack() as stack:
        for name, program in nodes.items():
            folder = stack.enter_context(tempfile.TemporaryDirectory(dir=options.folder))
            node = MeasuredNode(pathlib.Path(folder), options.objects, program)
            stack.callback(node.kill)
            subjects.append(
                Subject(name, node, hybrid=model == "hybrid", is_baseline=name != model)
            )
            subjects[-1].fill()
        for _ in range(options.rounds):
            for subject in subjects:
                subject.add_round()
    for subject in subjects:
        _add_figures(report, subject)
    _add_targets(report, subjects[0], subjects[1] if options.baseline else None)


def measure(options: argparse.Namespace) -> bench_report.Report:
    report = bench_report.Report()
    for model in options.models:
        _measure_model(report, model, options)
    return report


def _object_count(text: str) -> int:
    if int(text) < _OBJECTS_MIN:
        raise argparse.ArgumentTypeError(f"{text} is less than {_OBJECTS_MIN}")
    return int(text)


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    add("--objects", type=_object_count, default=2_000_000, help="that fill the node")
    add("--models", nargs="+", choices=("dense", "hybrid"), default=["dense", "hybrid"])
    add("--baseline", type=pathlib.Path, help="the program terraced of release 0.4.0")
    add("--folder", type=pathlib.Path, help="for the data files; by default a temporary one")
    parser.set_defaults(rounds=3)


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
