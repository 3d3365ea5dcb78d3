"""A worker's saves, from their start to the report of their end.

All methods run on the worker's thread. The thread that checks the weights passes a save to the
client, so no node gets KV before its check has passed.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass

import terrace
from terrace import Status
from terrace.engines.guard import Guard
from terrace.engines.options import Options
from terrace.engines.prompts import has_several_nodes
from terrace.engines.vllm_connector.metadata import Save, SaveResult
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.wording import Warnings
from terrace.engines.vllm_connector.worker.setup import WorkerCaches
from terrace.engines.vllm_connector.worker.weight_check import WeightCheck

log = logging.getLogger(f"vllm.{__name__}")

_RETRY_SECONDS = 1.0  # without saves, after the client has refused one or the only node was silent
_SAVES_MAX = 256  # operations in flight; loads get the client's other ones
_GATHER_SECONDS = 60.0  # only a device that hangs needs longer


@dataclass(frozen=True)
class _Saving:
    """The operation for all saves of one step."""

    step: int
    start: Future[terrace.Operation | None]  # None: the weights have changed
    blocks: dict[int, int]  # of each batch, by the index of its save
    refused: frozenset[int]  # the step's other saves, which this worker must not store

    def operation(self) -> terrace.Operation | None:
        """Waits for the start. None: the client has not got the saves."""
        return None if self.start.exception() else self.start.result()

    @property
    def needs_blocks(self) -> bool:
        if not self.start.done():
            return True
        operation = self.operation()
        return operation is not None and not operation.gathered

    @property
    def has_ended(self) -> bool:
        if not self.start.done():
            return False
        operation = self.operation()
        return operation is None or operation.result is not None


class Saves:
    """Gives one SaveResult for each step that has saves, whatever becomes of them."""

    def __init__(self, options: Options, statistics: Statistics) -> None:
        """Gets no save before open()."""
        self._options, self._statistics = options, statistics
        self._guard, self._warnings = Guard(log, statistics.add_error), Warnings(log)
        self._in_flight: list[_Saving] = []  # by step
        self._results: list[SaveResult] = []
        self._paused_until = 0.0

    def open(self, caches: WorkerCaches, check: WeightCheck) -> None:
        self._caches = caches
        self._check = check

    def __iter__(self) -> Iterator[terrace.Operation]:
        """Waits for their checks."""
        return filter(None, map(_Saving.operation, self._in_flight))

    def start(self, step: int, saves: Sequence[Save], may_save: Callable[[Save], bool]) -> None:
        """Starts one gather after the newest check, behind the engine's work so far."""
        with self._guard:
            if self._start(step, saves, may_save):
                return
        self._results.append(SaveResult(step, failed=frozenset(range(len(saves)))))

    def _start(self, step: int, saves: Sequence[Save], may_save: Callable[[Save], bool]) -> bool:
        """False: all have failed."""
        caches, groups = self._caches, self._caches.groups
        refused = frozenset(index for index, save in enumerate(saves) if not may_save(save))
        own = {
            index: (cache, save)
            for index, save in enumerate(saves)
            if (cache := groups.get(save.blocks.group)) and cache.saved_block_bytes
            if index not in refused
        }
        if not own:
            self._results.append(SaveResult(step, failed=refused))
            return True
        blocks = {index: len(save.blocks.ids) for index, (_, save) in own.items()}
        if time.monotonic() >= self._paused_until and len(self._in_flight) < _SAVES_MAX:
            size = sum(blocks[i] * cache.saved_block_bytes for i, (cache, _) in own.items())
            batches = [cache.batch_to_save(save) for cache, save in own.values()]
            deadline = self._options.store_seconds(size)
            event = caches.record_event()

            def submit() -> terrace.Operation:
                handle = 0 if event is None else event.cuda_event
                return caches.client.save_named(batches, event=handle, deadline=deadline)

            self._in_flight.append(_Saving(step, self._check.if_passed(submit), blocks, refused))
            return True
        self._statistics.add("blocks_save_failed", sum(blocks.values()))
        return False

    def take_results(self) -> Sequence[SaveResult]:
        """Of the saves whose results the client's poll() has taken."""
        for saving in [each for each in self._in_flight if each.has_ended]:
            self._in_flight.remove(saving)
            if (operation := saving.operation()) is None:
                self._results.append(self._refusal_of(saving))
            else:
                assert operation.result is not None
                self._results.append(self._result_of(saving, operation.result))
        results, self._results = self._results, []
        return results

    def _refusal_of(self, saving: _Saving) -> SaveResult:
        with self._guard:
            try:
                saving.start.result()
            except terrace.Error as error:
                self._warnings.warn(str(error))
                self._paused_until = time.monotonic() + _RETRY_SECONDS
                self._statistics.add("blocks_save_failed", sum(saving.blocks.values()))
        return SaveResult(saving.step, failed=saving.refused.union(saving.blocks))

    def _result_of(self, saving: _Saving, result: terrace.Result) -> SaveResult:
        codes, dropped, failed = iter(result.codes), set[int](), set(saving.refused)
        for index, count in saving.blocks.items():
            own = list(itertools.islice(codes, count))
            good = own.count(Status.OK) + own.count(Status.ALREADY_EXISTS)
            no_room = own.count(Status.RESOURCE_EXHAUSTED)
            self._statistics.add("blocks_saved", good)
            self._statistics.add("blocks_save_dropped", no_room)
            self._statistics.add("blocks_save_failed", count - good - no_room)
            if good < count:
                (dropped if good + no_room == count else failed).add(index)
        self._statistics.add("bytes_saved", result.bytes)
        if dropped or failed != saving.refused:
            self._warnings.warn(result.message)
        if result.status is Status.DEADLINE_EXCEEDED and not has_several_nodes(self._caches.client):
            self._paused_until = time.monotonic() + _RETRY_SECONDS
        return SaveResult(saving.step, result.elapsed, frozenset(dropped), frozenset(failed))

    def first_ungathered_step(self) -> int | None:
        """None: the device has read the blocks of all saves."""
        return next((each.step for each in self._in_flight if each.needs_blocks), None)

    def wait_until_gathered(self) -> None:
        end = time.monotonic() + _GATHER_SECONDS
        while self.first_ungathered_step() is not None and time.monotonic() < end:
            time.sleep(0.001)

    def wait(self, seconds: float) -> None:
        """For the answers of the nodes."""
        end = time.monotonic() + seconds
        with contextlib.suppress(TimeoutError):
            for operation in self:
                operation.wait(max(0, end - time.monotonic()))
