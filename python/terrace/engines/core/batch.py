"""The operations behind one call of an engine, and their result for each object."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeAlias

import terrace
from terrace import Operation, Place, Result
from terrace.engines.core.engine_client import has_failed

# Says for each key of a result whether it is as the engine wants it.
Verdict: TypeAlias = "Callable[[Result], list[bool]]"
Started: TypeAlias = "list[tuple[Operation, Verdict]]"
Start: TypeAlias = "Callable[[Place | None], Started]"
REFUSALS = (terrace.Error, BufferError, TypeError, ValueError)


class Batch:
    """Objects that the engine named in one call."""

    def __init__(self, count: int) -> None:
        self.error = ""  # why keys failed; "" if they were only absent
        self.lookup: Operation | None = None  # of EngineStore.find(): it has the prompt's place
        self._good = [True] * count
        self._parts: list[tuple[Sequence[int], Operation, Verdict]] = []
        self._waiting: list[tuple[Sequence[int], Start, Operation]] = []

    def add(self, objects: Sequence[int], start: Start, lookup: Operation | None = None) -> None:
        """Starts the operations for these objects, with the place of `lookup` once it has ended."""
        if lookup is not None and not lookup.done:
            self._waiting.append((objects, start, lookup))
            return
        result = None if lookup is None else lookup.result
        try:
            started = start(None if result is None else result.place)
        except REFUSALS as error:
            self.lose(objects, str(error))
        else:
            self._parts += [(objects, operation, verdict) for operation, verdict in started]

    def include(self, objects: Sequence[int], other: Batch) -> None:
        """Takes over a batch of these objects that waits for no lookup."""
        for some, operation, verdict in other._parts:
            self._parts.append(([objects[i] for i in some], operation, verdict))
        self.lose(
            [i for i, good in zip(objects, other._good, strict=True) if not good], other.error
        )

    def advance(self) -> bool:
        """Starts what has waited for a lookup that has ended. Returns whether all results were
        taken, by wait() or by EngineStore.poll()."""
        waiting, self._waiting = self._waiting, []
        for each in waiting:
            self.add(*each)
        return not self._waiting and all(operation.done for _, operation, _ in self._parts)

    def wait(self) -> list[bool]:
        """Blocks until the deadline at the latest. Returns result()."""
        try:
            for _, _, lookup in self._waiting:
                lookup.wait()
            self.advance()
            for _, operation, _ in self._parts:
                operation.wait()
        except terrace.Error as error:  # the process has forked
            self.lose(range(len(self._good)), str(error))
        return self.result()

    def result(self) -> list[bool]:
        """Whether each object was found, loaded, stored or erased."""
        for objects, operation, verdict in self._parts:
            result = operation.result
            if result is None or not result.codes:
                self.lose(objects)
            elif not all(verdicts := verdict(result)):
                self.lose([i for i, good in zip(objects, verdicts, strict=True) if not good])
            if result and has_failed(result):
                self.error = result.message
        return self._good

    def lose(self, objects: Sequence[int], error: str = "") -> None:
        """These objects have no result."""
        self.error = error or self.error
        for i in objects:
            self._good[i] = False
