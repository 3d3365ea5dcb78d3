"""A worker's saves, from their start to the report of their end. All run on its thread."""

from __future__ import annotations

import contextlib
import itertools
import logging
import time
from collections.abc import Callable, Iterator, Sequence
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

log = logging.getLogger(f"vllm.{__name__}")

_RETRY_SECONDS = 1.0  # without saves, after the client has refused one or the only node was silent
_SAVES_MAX = 256  # operations in flight; loads get the client's other ones
_GATHER_SECONDS = 60.0  # only a device that hangs needs longer


@dataclass(frozen=True)
class _Saving:
    """The operation for all saves of one step."""

    step: int
    operation: terrace.Operation
    blocks: dict[int, int]  # of each batch, by the index of its save
    refused: frozenset[int]  # the step's other saves, which this worker must not store


class Saves:
    """Gives one SaveResult for each step that has saves, whatever becomes of them."""

    def __init__(self, options: Options, statistics: Statistics) -> None:
        """Gets no save before open()."""
        self._options, self._statistics = options, statistics
        self._guard, self._warnings = Guard(log, statistics.add_error), Warnings(log)
        self._in_flight: list[_Saving] = []  # by step
        self._results: list[SaveResult] = []
        self._paused_until = 0.0

    def open(self, caches: WorkerCaches) -> None:
        self._caches = caches

    def __iter__(self) -> Iterator[terrace.Operation]:
        return (saving.operation for saving in self._in_flight)

    def start(self, step: int, saves: Sequence[Save], may_save: Callable[[Save], bool]) -> None:
        """Starts one gather, behind the work that the engine has enqueued so far."""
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
            try:
                operation = caches.client.save_named(
                    [cache.batch_to_save(save) for cache, save in own.values()],
                    stream=caches.stream(),
                    deadline=self._options.store_seconds(size),
                )
                self._in_flight.append(_Saving(step, operation, blocks, refused))
                return True
            except terrace.Error as error:
                self._warnings.warn(str(error))
                self._paused_until = time.monotonic() + _RETRY_SECONDS
        self._statistics.add("blocks_save_failed", sum(blocks.values()))
        return False

    def take_results(self) -> Sequence[SaveResult]:
        """Of the saves whose results the client's poll() has taken."""
        for saving in list(self._in_flight):
            if (result := saving.operation.result) is not None:
                self._in_flight.remove(saving)
                self._results.append(self._result_of(saving, result))
        results, self._results = self._results, []
        return results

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
        return next((each.step for each in self._in_flight if not each.operation.gathered), None)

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
