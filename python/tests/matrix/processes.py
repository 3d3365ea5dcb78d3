"""Runs functions in forked processes, so that each engine starts fresh without importing vLLM."""

import contextlib
import ctypes
import multiprocessing
import os
import signal
import sys
import threading
import traceback

FORK = multiprocessing.get_context("fork")


class RemoteNode:
    """A LocalNode of the parent process, which has to outlive this one."""

    def __init__(self, pipe, endpoint):
        self._pipe, self.endpoint, self._lock = pipe, endpoint, threading.Lock()

    def __getattr__(self, name):
        def call():
            with self._lock:
                self._pipe.send(("call", name))
                return self._pipe.recv()

        return call


class Child:
    """function(*arguments) in a new process. With `serves`, a LocalNode, the function gets a
    RemoteNode as its last argument. With `log`, its output goes to that file."""

    def __init__(self, function, *arguments, serves=None, log=None):
        self.pipe, theirs = FORK.Pipe()
        self._node = serves
        if serves is not None:
            arguments += (RemoteNode(theirs, serves.endpoint),)
        sys.stdout.flush()
        self._process = FORK.Process(target=_main, args=(theirs, log, function, arguments))
        self._process.start()
        theirs.close()

    def result(self):
        """Raises AssertionError with the child's traceback."""
        kind, value = "error", "the process died"
        with contextlib.suppress(EOFError):
            while (message := self.pipe.recv())[0] == "call":
                name = message[1]
                self.pipe.send(
                    self._node.process.pid if name == "pid" else getattr(self._node, name)()
                )
            kind, value = message
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)  # with the workers of its engine
        self._process.join()
        assert kind == "result", value
        return value


def in_own_process(function, *arguments, serves=None):
    return Child(function, *arguments, serves=serves).result()


def _main(pipe, log, function, arguments):
    os.setpgid(0, 0)
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG
    if log is not None:
        file = os.open(log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o644)
        os.dup2(file, 1)
        os.dup2(file, 2)
    try:
        message = "result", function(*arguments)
    except BaseException:
        message = "error", traceback.format_exc()
    sys.stdout.flush()
    pipe.send(message)
    os._exit(0)
