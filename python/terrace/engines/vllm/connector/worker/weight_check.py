"""Compares the samples of the weights on a thread of its own, so that the model need not wait.

All public methods run on the worker's thread.
"""

from __future__ import annotations

import atexit
import queue
import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any, TypeVar

from terrace.engines.core.identity.weights import WeightSamples

T = TypeVar("T")


class WeightCheck:
    def __init__(self) -> None:
        self._error: Exception | None = None
        self._tasks: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        # Python's executors refuse tasks once the main thread has ended, but an engine may go on.
        self._thread = threading.Thread(target=self._run, name="terrace-weights", daemon=True)
        self._thread.start()
        atexit.register(self.wait)  # Python aborts if it ends a thread inside torch
        self.reset()

    def reset(self) -> None:
        """After wait(), when the weights have new samples."""
        self.has_failed = False  # some check has found a change, or could not read the weights
        self.has_seen_other_bytes = False
        self.newest = self._submit(lambda: True)  # its result: whether the check has passed

    def fail(self, *, other_bytes: bool) -> None:
        """Until reset(). other_bytes=False: the weights may only have moved, so checks go on."""
        self.has_failed = True
        if other_bytes:
            self.has_seen_other_bytes = True

    def begin(self, samples: WeightSamples) -> None:
        """The weights must stay readable until wait() has returned."""
        self.newest = self._submit(lambda: self._compare(samples))

    def _compare(self, samples: WeightSamples) -> bool:
        try:
            if not self.has_seen_other_bytes and samples.were_written():
                self.fail(other_bytes=True)
        except Exception as error:
            self._error = error
            self.fail(other_bytes=True)
        return not self.has_failed

    def if_passed(self, call: Callable[[], T]) -> futures.Future[T | None]:
        """The thread makes the call after the checks so far. The result None: one has failed."""
        return self._submit(lambda: None if self.has_failed else call())

    def _submit(self, call: Callable[[], T]) -> futures.Future[T]:
        result: futures.Future[T] = futures.Future()

        def task() -> None:
            try:
                result.set_result(call())
            except Exception as error:
                result.set_exception(error)

        if self._thread.is_alive():
            self._tasks.put(task)
        else:  # after close(), or in a fork
            task()
        self._last_task: futures.Future[Any] = result
        return result

    def _run(self) -> None:
        while task := self._tasks.get():
            task()
            del task  # its samples hold the memory of the weights

    def wait(self) -> None:
        """For all checks and calls so far."""
        if self._thread.is_alive():
            futures.wait([self._last_task])

    def raise_error(self) -> None:
        """Raises, once, what has kept a check from reading the weights."""
        if (error := self._error) is not None:
            self._error = None
            raise error

    def close(self) -> None:
        atexit.unregister(self.wait)
        self._tasks.put(None)
        self._thread.join()
