"""Sorts the workers' messages into steps. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from terrace.engines.vllm.connector.metadata import WorkerMetadata


class WorkerSteps:
    """With polling, vLLM attaches a worker's message to whichever output leaves next. So the
    messages of one step may come with two outputs, and an output may have several steps."""

    def __init__(self) -> None:
        self._workers: set[tuple[int, int]] = set()  # all are in the first output
        self._open: dict[int, list[WorkerMetadata]] = {}  # by step

    @property
    def workers(self) -> int:
        return len(self._workers)

    def add(self, messages: Iterable[WorkerMetadata]) -> list[list[WorkerMetadata]]:
        """Returns the steps that all workers have now reported, each sorted by worker."""
        for message in messages:
            self._workers.add(message.worker)
            if message.step:
                self._open.setdefault(message.step, []).append(message)
        complete = [step for step, its in self._open.items() if len(its) >= len(self._workers)]
        # A worker whose output was lost must not stop the later steps.
        steps = sorted(step for step in self._open if step <= max(complete, default=0))
        return [sorted(self._open.pop(step), key=lambda each: each.worker) for step in steps]
