"""A thread beside vLLM's scheduler for the work that uses the network or reads files."""

from __future__ import annotations

import contextlib
import logging
import os
import select
import threading
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import terrace
from terrace.engines.core.warnings import Warnings

log = logging.getLogger(f"vllm.{__name__}")

_IN_FLIGHT_MAX = 256  # operations; further tasks wait here, because a client has 1024


@dataclass(eq=False)
class _Task:
    steps: Iterator[list[terrace.Operation]]
    waits_for: int = 0  # operations


class TaskThread:
    """Begins its tasks in order. It logs the error of a task, and goes on."""

    def __init__(self, client: terrace.Client) -> None:
        """The thread takes all results of the client."""
        self._client, self._warnings = client, Warnings(log)
        self._queue: deque[_Task] = deque()
        self._in_flight = 0
        self._wake = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._ends = False
        self._thread = threading.Thread(target=self._run, name="terrace-lookup", daemon=True)
        self._thread.start()

    def follow(self, steps: Iterator[list[terrace.Operation]]) -> None:
        """Returns at once. The thread resumes the generator whenever the operations that it has
        yielded are done."""
        self._queue.append(_Task(steps))
        os.eventfd_write(self._wake, 1)

    def add(self, job: Callable[[], None]) -> None:
        """As follow(), for a task that waits for no operation."""

        def steps() -> Iterator[list[terrace.Operation]]:
            job()
            yield []

        self.follow(steps())

    def close(self) -> None:
        if self._ends:
            return
        self._ends = True
        os.eventfd_write(self._wake, 1)
        self._thread.join()
        os.close(self._wake)

    def _run(self) -> None:
        poller = select.poll()
        poller.register(self._wake, select.POLLIN)
        poller.register(self._client.fileno(), select.POLLIN)
        while not self._ends:
            may_begin = self._queue and self._in_flight < _IN_FLIGHT_MAX
            for descriptor, _ in poller.poll(0 if may_begin else None):
                if descriptor == self._wake:
                    with contextlib.suppress(BlockingIOError):
                        os.eventfd_read(self._wake)
                else:  # results come first, because the scheduler waits for the oldest task
                    self._take_results()
            if self._queue and self._in_flight < _IN_FLIGHT_MAX:
                self._resume(self._queue.popleft())

    def _take_results(self) -> None:
        for operation in self._client.poll():
            if (task := operation.tag) is None:  # nothing waits for it
                continue
            self._in_flight -= 1
            task.waits_for -= 1
            if task.waits_for == 0:
                self._resume(task)

    def _resume(self, task: _Task) -> None:
        try:
            for operations in task.steps:
                running = [operation for operation in operations if not operation.done]
                for operation in running:
                    operation.tag = task
                task.waits_for = len(running)
                self._in_flight += len(running)
                if running:
                    return
        except Exception as error:
            self._warnings.warn(str(error) if isinstance(error, terrace.Error) else repr(error))
