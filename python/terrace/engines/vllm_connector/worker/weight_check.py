"""Compares the samples of the weights on a thread of its own, so that the model need not wait.

All public methods run on the worker's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent import futures
from typing import Any, TypeVar

from terrace.engines.identity.weights import WeightSamples

T = TypeVar("T")


class WeightCheck:
    def __init__(self) -> None:
        self._error: Exception | None = None
        self._thread = futures.ThreadPoolExecutor(1, "terrace-weights")
        self.reset()

    def reset(self) -> None:
        """After wait(), when the weights have new samples."""
        self.has_failed = False  # some check has found a change, or could not read the weights
        self.has_seen_other_bytes = False
        self.newest = self._thread.submit(lambda: True)  # its result: whether the check has passed
        self._last_task: futures.Future[Any] = self.newest

    def fail(self, *, other_bytes: bool) -> None:
        """Until reset(). other_bytes=False: the weights may only have moved."""
        self.has_failed = True
        if other_bytes:
            self.has_seen_other_bytes = True

    def begin(self, samples: WeightSamples) -> None:
        """The weights must stay readable until wait() has returned."""
        self.newest = self._last_task = self._thread.submit(self._compare, samples)

    def _compare(self, samples: WeightSamples) -> bool:
        try:
            if not self.has_failed and samples.were_written():
                self.fail(other_bytes=True)
        except Exception as error:
            self._error = error
            self.fail(other_bytes=False)
        return not self.has_failed

    def if_passed(self, call: Callable[[], T]) -> futures.Future[T | None]:
        """The thread makes the call after the checks so far. The result None: one has failed."""
        task = self._thread.submit(lambda: None if self.has_failed else call())
        self._last_task = task
        return task

    def wait(self) -> None:
        """For all checks and calls so far."""
        futures.wait([self._last_task])

    def raise_error(self) -> None:
        """Raises, once, what has kept a check from reading the weights."""
        if (error := self._error) is not None:
            self._error = None
            raise error

    def close(self) -> None:
        self._thread.shutdown()
