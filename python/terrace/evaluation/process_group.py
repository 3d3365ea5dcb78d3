"""Servers of demos and benchmarks that end when their program ends, even by SIGKILL."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import Any

# Only this process has the writing end, so the kernel closes the pipe when this process ends.
_WATCHED, _HELD = os.pipe()
# Forks a watchdog, and becomes the server. PR_SET_PDEATHSIG would miss the server's workers, and
# would fire when the starting thread ends. SIGTERM comes first, so that vLLM frees its /dev/shm.
_START = """
import os, select, signal, sys, time
pipe = int(sys.argv[1])
if os.fork():
    os.close(pipe)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    os.execvp(sys.argv[2], sys.argv[2:])
signal.signal(signal.SIGTERM, signal.SIG_IGN)
os.dup2(pipe, 0)
os.closerange(1, 3)
select.select([0], [], [])
os.killpg(0, signal.SIGTERM)
time.sleep(2)
os.killpg(0, signal.SIGKILL)
"""


def start_group(command: Sequence[object], **options: Any) -> subprocess.Popen[Any]:
    """Starts `command` in a new process group, which ends at most two seconds after this process.
    The result's pid names the group; os.killpg() with SIGKILL ends it earlier. `options` are
    Popen's. Any thread may call it."""
    words = [sys.executable, "-I", "-S", "-c", _START, str(_WATCHED), *map(str, command)]
    return subprocess.Popen(words, pass_fds=[_WATCHED], start_new_session=True, **options)


def exit_on_signals() -> None:
    """Makes SIGHUP, SIGINT and SIGTERM end all groups and raise SystemExit(128 + signal), so that
    with-statements remove their files. A signal that is ignored, as under nohup, stays ignored.
    Only the main thread may call it."""

    def leave(number: int, _: object) -> None:
        os.write(_HELD, b"\0")  # other threads may wait for a server
        sys.exit(128 + number)

    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, leave)
