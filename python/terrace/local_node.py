"""A server on this machine, for the demo and for tests."""

from __future__ import annotations

import contextlib
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
import weakref
from types import TracebackType

from terrace import programs

READY_SECONDS = 30.0
STOP_SECONDS = 30.0
_LOG_BYTES = 800
# The kernel kills the node when the thread that started it ends, so that no node is left behind.
# Popen's preexec_fn could do this too, but not safely beside other threads.
_START = (
    "import ctypes, os, sys; ctypes.CDLL(None).prctl(1, 9); os.execv(sys.argv[1], sys.argv[1:])"
)


def _reserve_port() -> socket.socket:
    """Binds a free port without listening on it. A server can still listen there, but the kernel
    gives the port to no other socket that asks for a free one."""
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    return reservation


class LocalNode:
    """`terraced --dev` on ports that the system chooses. `options` are more of its options. It
    listens on loopback only and runs until stop() or kill(). `program` can name terrace-controller
    or terrace-index instead. The control port stays reserved while the object exists."""

    def __init__(self, *options: str, program: str = "terraced") -> None:
        self._name = program
        self._options = ("--data-port", "0", *options) if program == "terraced" else options
        self._log = tempfile.TemporaryFile("a+b")  # noqa: SIM115 (open as long as this object)
        weakref.finalize(self, self._log.close)
        # Otherwise another program could get the port between a stop and the next start.
        reservation = _reserve_port()
        weakref.finalize(self, reservation.close)
        self.control_port: int = reservation.getsockname()[1]
        self.start()

    @property
    def endpoint(self) -> str:
        return f"127.0.0.1:{self.control_port}"

    @property
    def running(self) -> bool:
        return self.process.poll() is None

    def start(self) -> None:
        """Starts the node again, on the same control port."""
        command = [
            *(sys.executable, "-I", "-S", "-c", _START, str(programs.path_of(self._name)), "--dev"),
            *("--control-port", str(self.control_port), "--metrics-port", "0"),
            *self._options,
        ]
        # In a session of its own, so that Ctrl-C reaches only the caller, who then stops the node.
        self.process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=self._log,
            start_new_session=True,
        )  # fmt: skip
        try:
            self._read_ports()
        except BaseException:
            self.kill()
            raise

    def _read_ports(self) -> None:
        output = self.process.stdout
        assert output is not None
        poller = select.poll()  # select() refuses descriptors above 1023, which engines reach
        poller.register(output, select.POLLIN)
        if not poller.poll(READY_SECONDS * 1000):
            raise TimeoutError(
                f"{self._name} was not ready after {READY_SECONDS} s: {self.log_tail()}"
            )
        line = output.readline()
        if not line:
            raise RuntimeError(f"{self._name} ended before it was ready: {self.log_tail()}")
        ready = json.loads(line)
        self.control_port = int(ready["control_port"])
        self.metrics_port = int(ready["metrics_port"])

    def log_tail(self) -> str:
        """The end of the node's log."""
        size = self._log.seek(0, 2)
        self._log.seek(max(0, size - _LOG_BYTES))
        return self._log.read().decode(errors="replace")

    def freeze(self) -> None:
        """Returns when all threads have stopped, which can take 100 ms."""
        self.process.send_signal(signal.SIGSTOP)
        with contextlib.suppress(ChildProcessError):  # it has ended, or this process is a fork
            os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        """Kills the node at once, as a crash would."""
        self.process.kill()
        self._ended(STOP_SECONDS)

    def restart(self) -> None:
        self.kill()
        self.start()

    def stop(self) -> int:
        """Stops the node cleanly and returns its exit code."""
        self.thaw()
        self.process.terminate()
        try:
            return self._ended(STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
            return self._ended(STOP_SECONDS)

    def _ended(self, timeout: float) -> int:
        code = self.process.wait(timeout)
        if self.process.stdout is not None:
            self.process.stdout.close()
        return code

    def __enter__(self) -> LocalNode:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.stop()
