"""Runs one command under a time limit, and keeps its output."""

import collections
import contextlib
import os
import pathlib
import select
import signal
import subprocess
import sys
import time
from collections.abc import Mapping

from dev.source_graph import ROOT

_POLL_SECONDS = 0.2
_SECONDS_TO_CLEAN_UP = 10  # after each signal
_READ_BYTES = 1 << 20  # at least what a pipe holds


def _family_of(ancestor: int) -> list[int]:
    """The process and all that descend from it. Tests start process groups and sessions of their
    own, and the command stays in our group so that sudo and Ctrl-C work."""
    children = collections.defaultdict(list)
    for stat in pathlib.Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError, IndexError):  # it has ended
            parent = stat.read_bytes().rpartition(b")")[2].split()[1]
            children[int(parent)].append(int(stat.parent.name))
    family = [ancestor]
    for member in family:
        family += children[member]
    return family


def _stop(process: "subprocess.Popen[bytes]") -> None:
    family = _family_of(process.pid)
    # After SIGINT, pytest still writes its report.
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGKILL:
        for member in family:
            with contextlib.suppress(OSError):
                os.kill(member, number)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_SECONDS_TO_CLEAN_UP)


def run_command(
    command: str, environment: Mapping[str, str], log: pathlib.Path, limit_seconds: float
) -> int | None:
    """Runs a command of bash in the checkout, and copies its output to stdout and to the log.
    Returns its exit code, or None if it had to be stopped. An exception stops it too."""
    end = time.monotonic() + limit_seconds
    process = subprocess.Popen(
        ["bash", "-o", "pipefail", "-c", command],
        cwd=ROOT,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
    )
    assert process.stdout
    with process.stdout as pipe, log.open("wb", buffering=0) as kept:
        try:
            while time.monotonic() < end:
                # The pipe may never end, because the command may leave a daemon that holds it.
                code = process.poll()
                if select.select([pipe], [], [], _POLL_SECONDS if code is None else 0)[0]:
                    output = os.read(pipe.fileno(), _READ_BYTES)
                    kept.write(output)
                    sys.stdout.buffer.write(output)
                    sys.stdout.buffer.flush()
                    if not output:
                        with contextlib.suppress(subprocess.TimeoutExpired):
                            process.wait(_POLL_SECONDS)
                if code is not None:
                    return code
            return None
        finally:
            if process.poll() is None:
                _stop(process)
