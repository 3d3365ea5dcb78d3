"""Starts a server from its whole command line, and waits for its ready line.

A test that can import `terrace` starts its nodes with terrace.local_node.LocalNode. Server is for
the scripts that cannot, and for commands that LocalNode does not build: without --dev, below a
wrapper, or with an environment of their own.
"""

import json
import os
import select
import signal
import subprocess
import tempfile
from collections.abc import Sequence
from typing import IO, Any

from support.metrics import Page, scrape
from support.ports import LOOPBACK

# The flags with which the kernel chooses all ports: of a controller or an index service, of a node.
ANY_SERVICE_PORTS = ("--control-port", "0", "--metrics-port", "0")
ANY_NODE_PORTS = (*ANY_SERVICE_PORTS, "--data-port", "0")

READY_SECONDS = 120
STOP_SECONDS = 30
METRICS_SECONDS = 10
_LOG_TAIL_CHARACTERS = 2000


class EndedEarlyError(AssertionError):
    """A server ended before it was ready. `code` is its exit code, and `log` is its log."""

    def __init__(self, command: object, code: int, log: str) -> None:
        tail = log[-_LOG_TAIL_CHARACTERS:]
        super().__init__(f"{command} ended with {code} before it was ready: {tail}")
        self.code = code
        self.log = log


class Server:
    """A running server. `ready` is the JSON of its first line, and `process` is its Popen.

    Its standard error goes to the file `stderr` if there is one, and otherwise to log(). `options`
    are passed to Popen. The caller must end it with stop() or kill(); both may be repeated.

    Raises EndedEarlyError if it ends first, and TimeoutError if it is silent for READY_SECONDS.
    """

    def __init__(
        self,
        command: Sequence[str | os.PathLike[str]],
        *,
        stderr: IO[Any] | None = None,
        **options: Any,
    ) -> None:
        self._log_file = tempfile.TemporaryFile("a+b")  # noqa: SIM115 (open until the server ends)
        self._final_log = ""
        self.process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=stderr or self._log_file,
            text=True,
            **options,
        )
        try:
            self.ready = self._read_ready_line()
        except BaseException:
            self.kill()
            raise

    @property
    def name(self) -> str:
        """The address of its control port on loopback, as "host:port"."""
        return f"{LOOPBACK}:{self.ready['control_port']}"

    def metrics(self) -> Page:
        """Returns its metrics. Raises OSError if it is silent for METRICS_SECONDS."""
        return scrape(self.ready["metrics_port"], seconds=METRICS_SECONDS)

    def log(self) -> str:
        """Returns all that it has written to its standard error, also after its end."""
        if self._log_file.closed:
            return self._final_log
        descriptor = self._log_file.fileno()
        size = os.fstat(descriptor).st_size
        return os.pread(descriptor, size, 0).decode(errors="replace")

    def freeze(self) -> None:
        """Sends SIGSTOP, and returns when all threads have stopped. Until then it still answers."""
        self.process.send_signal(signal.SIGSTOP)
        state = os.waitid(os.P_PID, self.process.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
        assert state is not None
        assert state.si_code == os.CLD_STOPPED, f"the server has ended: {state}"

    def stop(self, seconds: float = STOP_SECONDS) -> int:
        """Sends SIGTERM, and returns the exit code.

        If it still runs after `seconds`, this kills it and raises subprocess.TimeoutExpired.
        """
        self.process.terminate()
        try:
            return self.process.wait(seconds)
        finally:
            self.kill()

    def kill(self) -> None:
        """Ends it at once, as a crash would, and closes its files."""
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()
        self._final_log = self.log()
        self._log_file.close()

    def _read_ready_line(self) -> dict[str, Any]:
        output = self.process.stdout
        assert output is not None
        poller = select.poll()  # select() refuses descriptors above 1023, which engines reach
        poller.register(output, select.POLLIN)
        if not poller.poll(READY_SECONDS * 1000):
            tail = self.log()[-_LOG_TAIL_CHARACTERS:]
            raise TimeoutError(f"{self.process.args} was not ready after {READY_SECONDS} s: {tail}")
        line = output.readline()
        if not line:
            code = self.process.wait(READY_SECONDS)
            raise EndedEarlyError(self.process.args, code, self.log())
        return json.loads(line)
