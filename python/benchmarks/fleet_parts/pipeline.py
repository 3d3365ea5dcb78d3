"""When a replica's GPU can begin a step. Times are in seconds.

A step passes the scheduler's thread, the worker's thread and the GPU, and each takes one step at a
time. So CPU time is hidden only while the GPU still runs the step before.
"""

from __future__ import annotations

# vLLM's own work for a step that computes. They are assumptions, not measurements.
_SCHEDULER_SECONDS = 0.002
_WORKER_SECONDS = 0.003


class Pipeline:
    def __init__(self) -> None:
        self._scheduler_free = 0.0
        self._worker_free = 0.0

    def launch(self, now: float, scheduler: float, worker: float, *, computes: bool) -> float:
        """Of a step for which the connector takes so long on the two threads. Returns when the
        worker has passed it to the GPU."""
        if computes:
            scheduler += _SCHEDULER_SECONDS
            worker += _WORKER_SECONDS
        self._scheduler_free = max(self._scheduler_free, now) + scheduler
        self._worker_free = max(self._worker_free, self._scheduler_free) + worker
        return self._worker_free
