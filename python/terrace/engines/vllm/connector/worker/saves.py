"""A worker's saves, from their start to the report of their end.

All methods run on the worker's thread. The thread that checks the weights passes a save to the
client, so no node gets KV before its check has passed. The save of evicted blocks waits for no
check, because their first save has passed one.
"""

from __future__ import annotations

import contextlib
import itertools
import logging
import math
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass

import terrace
from terrace import Status
from terrace.engines.core.guard import Guard
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import has_several_nodes
from terrace.engines.vllm.connector.metadata import Save, SaveOrder, SaveResult
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.wording import Warnings
from terrace.engines.vllm.connector.worker.setup import WorkerCaches
from terrace.engines.vllm.connector.worker.weight_check import WeightCheck

log = logging.getLogger(f"vllm.{__name__}")

_RETRY_SECONDS = 1.0  # without saves, after the client has refused one or the only node was silent
_SAVES_MAX = 256  # operations in flight; loads get the client's other ones
_GATHER_SECONDS = 60.0  # only a device that hangs needs longer
_GATHER_POLL_SECONDS = 0.0001
_PARTS_PER_RING = 4  # of a save in parts, as in the library


@dataclass(frozen=True)
class _Saving:
    """The operation for all saves of one step that have the same order."""

    step: int
    order: SaveOrder
    start: Future[terrace.Operation | None]  # None: the weights have changed
    blocks: dict[int, int]  # of each batch, by the index of its save
    refused: frozenset[int]  # the step's other saves, which this worker must not store
    cancel_at: float = math.inf  # if it still needs its blocks then

    def operation(self) -> terrace.Operation | None:
        """Waits for the start. None: the client has not got the saves."""
        return None if self.start.exception() else self.start.result()

    def cancel(self) -> None:
        """No node gets the blocks that the device reads from now on."""
        if self.start.done() and (operation := self.operation()) is not None:
            operation.cancel()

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


def _called_now(submit: Callable[[], terrace.Operation]) -> Future[terrace.Operation | None]:
    start: Future[terrace.Operation | None] = Future()
    try:
        start.set_result(submit())
    except terrace.Error as error:
        start.set_exception(error)
    return start


class Saves:
    """Gives one SaveResult for each step that has saves, whatever becomes of them."""

    def __init__(self, options: Options, statistics: Statistics) -> None:
        """Gets no save before open()."""
        self._options, self._statistics = options, statistics
        self._guard, self._warnings = Guard(log, statistics.add_error), Warnings(log)
        self._in_flight: list[_Saving] = []  # by step
        self._results: dict[int, SaveResult] = {}  # by step, of its operations that have ended
        self._paused_until = 0.0

    def open(self, caches: WorkerCaches, check: WeightCheck) -> None:
        self._caches = caches
        self._check = check
        self._opening = caches.record_event()  # a gather behind it waits for no step

    def __iter__(self) -> Iterator[terrace.Operation]:
        """Waits for their checks."""
        return filter(None, map(_Saving.operation, self._in_flight))

    def start(self, step: int, saves: Sequence[Save], may_save: Callable[[Save], bool]) -> None:
        """Of the saves whose blocks the scheduler holds. Starts one gather after the newest check,
        behind the engine's work so far."""
        self._start_or_fail(step, SaveOrder.HELD, saves, may_save)

    def start_evicted(
        self, step: int, saves: Sequence[Save], may_save: Callable[[Save], bool]
    ) -> None:
        """Of the other saves. Returns when the step may write to its blocks. Its loads must still
        wait while delays_loads()."""
        self._start_or_fail(step, SaveOrder.BEFORE_STEP, saves, may_save)
        self._start_or_fail(step, SaveOrder.BEFORE_LOADS, saves, may_save)
        self._wait_for_gathers(self._of(step, SaveOrder.BEFORE_STEP))

    def _of(self, step: int, order: SaveOrder) -> list[_Saving]:
        return [each for each in self._in_flight if each.step == step and each.order is order]

    def _start_or_fail(
        self, step: int, order: SaveOrder, saves: Sequence[Save], may_save: Callable[[Save], bool]
    ) -> None:
        if not (chosen := {i: save for i, save in enumerate(saves) if save.order is order}):
            return
        with self._guard:
            if self._start(step, order, chosen, may_save):
                return
        self._add_result(SaveResult(step, failed=frozenset(chosen)))

    def _start(
        self,
        step: int,
        order: SaveOrder,
        saves: Mapping[int, Save],
        may_save: Callable[[Save], bool],
    ) -> bool:
        """`saves`: by their indices in the step. False: all have failed."""
        groups = self._caches.groups
        refused = frozenset(index for index, save in saves.items() if not may_save(save))
        own = {
            index: (cache, save)
            for index, save in saves.items()
            if (cache := groups.get(save.blocks.group)) and cache.saved_block_bytes
            if index not in refused
        }
        if not own:
            self._add_result(SaveResult(step, failed=refused))
            return True
        blocks = {index: len(save.blocks.ids) for index, (_, save) in own.items()}
        now = time.monotonic()
        if now < self._paused_until or len(self._in_flight) >= _SAVES_MAX:
            self._statistics.add("blocks_save_failed", sum(blocks.values()))
            return False
        size = sum(blocks[i] * cache.saved_block_bytes for i, (cache, _) in own.items())
        batches = [cache.batch_to_save(save) for cache, save in own.values()]
        start = self._submit(batches, order, size)
        patience = self._options.load_seconds(size) if order is SaveOrder.BEFORE_LOADS else math.inf
        self._in_flight.append(_Saving(step, order, start, blocks, refused, now + patience))
        return True

    def _submit(
        self, batches: Sequence[terrace.NamedBlocks], order: SaveOrder, size: int
    ) -> Future[terrace.Operation | None]:
        caches = self._caches
        event = caches.record_event() if order is SaveOrder.HELD else self._opening
        in_parts = order is SaveOrder.BEFORE_LOADS
        deadline = self._options.store_seconds(size)
        if in_parts:  # a request waits for each part, as for a part of its load
            deadline = self._options.load_seconds(caches.save_ring_bytes // _PARTS_PER_RING)

        def submit() -> terrace.Operation:
            handle = 0 if event is None else event.cuda_event
            return caches.client.save_named(
                batches, event=handle, deadline=deadline, in_parts=in_parts
            )

        return self._check.if_passed(submit) if order is SaveOrder.HELD else _called_now(submit)

    def take_results(self) -> Sequence[SaveResult]:
        """Of the steps whose results the client's poll() has taken."""
        for saving in [each for each in self._in_flight if each.has_ended]:
            self._in_flight.remove(saving)
            if (operation := saving.operation()) is None:
                self._add_result(self._refusal_of(saving))
            else:
                assert operation.result is not None
                self._add_result(self._result_of(saving, operation.result))
        if not self._results:
            return []
        ended = sorted(self._results.keys() - {each.step for each in self._in_flight})
        return list(map(self._results.pop, ended))

    def _add_result(self, result: SaveResult) -> None:
        other = self._results.get(result.step, result)
        self._results[result.step] = SaveResult(
            result.step, max(result.seconds, other.seconds), result.dropped | other.dropped,
            result.failed | other.failed,
        )  # fmt: skip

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
        """None: the device has read all blocks that the scheduler holds."""
        held = (each for each in self._in_flight if each.order is SaveOrder.HELD)
        return next((each.step for each in held if each.needs_blocks), None)

    def delays_loads(self, step: int) -> bool:
        """Whether a save still reads blocks that the loads of this step overwrite."""
        return self._needs_blocks(self._of(step, SaveOrder.BEFORE_LOADS))

    @staticmethod
    def _needs_blocks(savings: Iterable[_Saving]) -> bool:
        """Cancels those that have taken too long."""
        reading = [each for each in savings if each.needs_blocks]
        for saving in reading:
            if time.monotonic() >= saving.cancel_at:
                saving.cancel()
        return bool(reading)

    def wait_until_gathered(self) -> None:
        self._wait_for_gathers(self._in_flight)

    def _wait_for_gathers(self, savings: Sequence[_Saving]) -> None:
        end = time.monotonic() + _GATHER_SECONDS
        while self._needs_blocks(savings):
            if time.monotonic() >= end:  # a later gather could read other KV
                for saving in savings:
                    saving.cancel()
                return
            time.sleep(_GATHER_POLL_SECONDS)

    def wait(self, seconds: float) -> None:
        """For the answers of the nodes."""
        end = time.monotonic() + seconds
        with contextlib.suppress(TimeoutError):
            for operation in self:
                operation.wait(max(0, end - time.monotonic()))
