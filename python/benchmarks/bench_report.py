"""The command line, the report and the servers of a benchmark that tools/bench-all runs. Importing
it makes a benchmark use this checkout's package."""

from __future__ import annotations

import argparse
import json
import os
import pathlib
import re
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from typing import Any

ROOT = pathlib.Path(__file__).parents[2]
sys.path[:0] = [str(ROOT / "python"), str(ROOT / "python/tests")]
os.environ.setdefault("TERRACE_LIBRARY", str(ROOT / "build/release/libterrace.so"))

from terrace.local_node import LocalNode  # noqa: E402

_EXIT_CODES = """

Exit codes: 0 done; 1 a target was missed (not with --json); 2 bytes or answers were wrong, or a
store missed what it should have had, so the times say nothing."""


class Unmeasurable(Exception):
    """The times of this run say nothing."""


@dataclass
class Report:
    """Has the fields of `terrace bench --json` that tools/bench-all reads."""

    figures: dict[str, float] = field(default_factory=dict)
    bars: list[dict[str, Any]] = field(default_factory=list)  # the targets

    @staticmethod
    def ratio(ours: list[float], theirs: list[float]) -> float:
        """The median of the rounds' ratios."""
        return statistics.median(a / b for a, b in zip(ours, theirs, strict=True))

    def at_least(self, what: str, value: float, limit: float) -> None:
        self._add(what, value, "at least", limit, held=value >= limit)

    def at_most(self, what: str, value: float, limit: float) -> None:
        self._add(what, value, "at most", limit, held=value <= limit)

    def _add(self, what: str, value: float, sense: str, limit: float, *, held: bool) -> None:
        self.bars.append(
            {"what": what, "value": value, "sense": sense, "limit": limit, "held": held}
        )

    def held(self) -> bool:
        return all(bar["held"] for bar in self.bars)

    def text(self) -> str:
        lines = [f"       {what}: {value:.3g}" for what, value in self.figures.items()]
        for bar in self.bars:
            verdict = "ok    " if bar["held"] else "MISSED"
            lines.append(
                f"{verdict} {bar['what']}: {bar['value']:.3g} ({bar['sense']} {bar['limit']})"
            )
        return "\n".join(lines)


def ready_node(*options: str) -> LocalNode:
    """A node that has touched its memory and filled its data file, which it does in the
    background."""
    node = LocalNode(*options)
    process = pathlib.Path(f"/proc/{node.process.pid}")
    before = None
    while True:
        text = (process / "status").read_text() + (process / "io").read_text()
        now = re.findall(r"^(?:RssShmem|HugetlbPages|write_bytes):\s*(\d+)", text, re.MULTILINE)
        if now == before:
            return node
        before = now
        time.sleep(1)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as free:
        return int(free.getsockname()[1])


def wait_for_port(port: int, process: subprocess.Popen[Any]) -> bool:
    """False: the process has ended, or does not listen after ten minutes."""
    end = time.monotonic() + 600
    while process.poll() is None and time.monotonic() < end:
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) == 0:
                return True
        time.sleep(0.1)
    return False


def positive(text: str) -> int:
    """For argparse."""
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is less than 1")
    return int(text)


def run(
    description: str,
    add_options: Callable[[argparse.ArgumentParser], None],
    measure: Callable[[argparse.Namespace], Report],
) -> int:
    """Returns the exit code."""
    parser = argparse.ArgumentParser(
        description=description + _EXIT_CODES, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=positive, default=5, help="figures are their medians")
    parser.add_argument("--json", action="store_true", help="a report as of `terrace bench`")
    add_options(parser)
    options = parser.parse_args()
    try:
        report = measure(options)
    except (Unmeasurable, OSError) as problem:
        print(f"{parser.prog}: {problem}", file=sys.stderr)
        return 2
    print(json.dumps(asdict(report)) if options.json else report.text())
    return 0 if options.json or report.held() else 1
