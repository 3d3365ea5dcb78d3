"""The time that the linker takes of SGLang's steps, with its real scheduler and no model.

One case has a long hit that waits for memory while a request decodes. In the others, that hit
loads beside eight answers, or a burst of 200 hits with as many tokens in all. SGLang alone runs
each case in the same round.

    tools/build release terraced terrace_shared
    $(tools/engine-environment sglang) python/benchmarks/sglang_steps.py --page-sizes 1 64"""

from __future__ import annotations

import argparse
import contextlib
import io
import itertools
import random
import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

import bench_report
from serving_parts.processes import apart, import_sglang
from terrace.local_node import LocalNode

_DEVICE_TOKENS = 140 << 10
_REQUESTS_MAX = 256
_BURST_HITS = 200
_TURNS = 8
_TIMED_STEPS = 128
_SETTLING_STEPS = 16
_ANSWER_TOKENS = 4000
_WAITING_COST_MAX = 1.05
_PASS_SECONDS_MAX = 0.05
_PATIENT = {"find_deadline": 30, "load_deadline": 30, "store_deadline": 30, "always_load": True}


def _tokens(seed: int, count: int) -> list[int]:
    from sglang_scheduler import VOCABULARY

    return random.Random(seed).choices(VOCABULARY, k=count)


def _seconds_of_passes(engine: Any, is_over: Callable[[], Any]) -> list[float]:
    """The CPU time of each pass of SGLang's loop, without the forward pass."""
    marks = []
    while not is_over():
        began = time.thread_time()
        engine.step()
        marks.append(time.thread_time() - began - engine.take_forward_seconds())
    return marks


def _start(endpoint: str | None, kind: str, page: int, hits: list[list[int]]) -> Any:
    """An engine with an empty cache. The node has the hits."""
    from sglang_engine import linker
    from sglang_scheduler import Scheduler

    class Engine(Scheduler):
        _forward_seconds = 0.0

        def _forward(self, batch: Any, **options: Any) -> Any:
            began = time.thread_time()
            result = super()._forward(batch, **options)
            self._forward_seconds += time.thread_time() - began
            return result

        def take_forward_seconds(self) -> float:
            seconds = self._forward_seconds
            self._forward_seconds = 0
            return seconds

    options = linker(endpoint, **_PATIENT) if endpoint else {}
    with contextlib.redirect_stderr(io.StringIO()):  # its progress bars
        sizes = {"max_total_tokens": _DEVICE_TOKENS, "max_running_requests": _REQUESTS_MAX}
        engine = Engine(kind, page_size=page, **sizes, **options)
    for hit in hits:
        engine.add([*hit, 5], 1)
        _seconds_of_passes(engine, lambda: not engine.open and engine.sglang.is_fully_idle())
    engine.flush()
    return engine


def _steps_beside_a_hit(endpoint: str | None, kind: str, page: int, tokens: int) -> list[float]:
    """The mean CPU seconds of a step without a waiting hit, and with one. They take turns."""
    from sglang.srt.managers.io_struct import AbortReq

    hit = _tokens(1, tokens)
    engine = _start(endpoint, kind, page, [hit])
    running = engine.add(_tokens(2, _DEVICE_TOKENS - tokens), _ANSWER_TOKENS)

    def seconds_of(steps: int) -> float:
        end = running.tokens + steps
        return sum(_seconds_of_passes(engine, lambda: running.tokens >= end))

    sums = [0.0, 0.0]
    for _ in range(_TURNS):
        seconds_of(_SETTLING_STEPS)
        sums[0] += seconds_of(_TIMED_STEPS)
        waiting = engine.add([*hit, 6], 2)
        seconds_of(_SETTLING_STEPS)
        sums[1] += seconds_of(_TIMED_STEPS)
        if waiting.tokens:
            raise bench_report.Unmeasurable("the hit has not waited; raise --tokens")
        engine.send(AbortReq(rid=waiting.name))
    return [each / (_TURNS * _TIMED_STEPS) for each in sums]


def _longest_pass_with_loads(
    endpoint: str | None, kind: str, page: int, tokens: int, count: int
) -> tuple[float, float]:
    """From the arrival of so many hits to the end of their answers, in seconds. The first time
    leaves out the passes in which answers end, and those after them, which start their saves."""
    hits = [_tokens(100 + number, tokens // count) for number in range(count)]
    engine = _start(endpoint, kind, page, hits)
    others = [engine.add(_tokens(10 + user, 100), _ANSWER_TOKENS) for user in range(8)]
    _seconds_of_passes(engine, lambda: all(each.tokens >= _SETTLING_STEPS for each in others))
    answers = [engine.add([*hit, *_tokens(2, 200)], 8) for hit in hits]
    ended = [0]  # answers, before each pass

    def have_ended() -> bool:
        ended.append(sum(each.end is not None for each in answers))
        return ended[-1] == count

    marks = _seconds_of_passes(engine, have_ended)
    without_ends = [mark for i, mark in enumerate(marks) if ended[i] == ended[i + 2]]
    cached = min(each.cached for each in answers)
    if endpoint and cached < len(hits[0]) // page * page:
        raise bench_report.Unmeasurable(f"a request has hit only {cached} tokens")
    return max(without_ends), max(marks)


def _rounds(case: Callable[..., Any], given: tuple[Any, ...], rounds: int) -> list[list[Any]]:
    """With the linker, and alone."""
    ours, alone = [], []
    for _ in range(rounds):
        with LocalNode("--dram-bytes", "1GiB") as node:
            ours.append(apart(case, node.endpoint, *given))
        alone.append(apart(case, None, *given))
    return [ours, alone]


def measure(options: argparse.Namespace) -> bench_report.Report:
    import_sglang()
    report = bench_report.Report()
    for kind, page in itertools.product(options.models, options.page_sizes):
        title = f"{kind}, pages of {page}"
        given = kind, page, options.tokens
        ours, alone = _rounds(_steps_beside_a_hit, given, options.rounds)
        for name, rounds in (("alone", alone), ("linker", ours)):
            for case, own in zip(
                ("", " beside a waiting hit"), zip(*rounds, strict=True), strict=True
            ):
                report.figures[f"{title}, {name}: a step{case}, s"] = statistics.median(own)
        ratio = statistics.median(waiting / plain for plain, waiting in ours)
        report.at_most(f"{title}: a step beside a waiting hit / without", ratio, _WAITING_COST_MAX)
        for case, count in (("a load", 1), ("a burst", _BURST_HITS)):
            ours, alone = _rounds(_longest_pass_with_loads, (*given, count), options.rounds)
            for column, limit in enumerate((", in which no answer ends", "")):
                name = f"the longest pass with {case}{limit}, s"
                own, theirs = ([each[column] for each in rounds] for rounds in (ours, alone))
                report.figures[f"{title}, alone: {name}"] = statistics.median(theirs)
                report.at_most(f"{title}: {name}", statistics.median(own), _PASS_SECONDS_MAX)
    return report


def add_options(parser: argparse.ArgumentParser) -> None:
    add = parser.add_argument
    parser.set_defaults(rounds=3)
    add("--models", nargs="+", choices=("dense", "window"), default=["dense"], help="%(default)s")
    add("--page-sizes", nargs="+", type=bench_report.positive, default=[64], help="%(default)s")
    add("--tokens", type=bench_report.positive, default=96_000, help="of the hit [%(default)s]")


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
