"""The tables of one context. A table that no node gives is computed, and stored again."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Callable
from typing import TypeVar

import terrace
from terrace.engines.transformers.importance.context import Context
from terrace.engines.transformers.importance.tables import (
    Contents,
    InMemory,
    OnNodes,
    Reader,
    Tables,
)

_T = TypeVar("_T")
_FAILURES_MAX = (
    2  # then a table stays in memory, or a slow node would cost a prefill for each token
)


class TableGroup:
    def __init__(self, tables: Tables, context: Context) -> None:
        self.tables, self.context = tables, context
        self.computed = False  # a table was a miss
        self.anchor = b""  # the name of a stored table; the others go to its node
        self._opened: dict[str, Table] = {}

    def table(self, name: str, make: Callable[[], Contents]) -> Table:
        """`name` covers all that `make` depends on, except the model and the context."""
        digest = hashlib.sha256(self.context.digest + name.encode()).digest()
        return self._opened.setdefault(name, Table(self, digest, make))

    def release(self) -> None:
        """Frees all that was computed, except for tables that are read while decoding."""
        self.context.forget()
        for table in self._opened.values():
            table.release()


class Table:
    """One table of a context. Its reads never fail. For the model's thread."""

    def __init__(self, group: TableGroup, name: bytes, make: Callable[[], Contents]) -> None:
        self._group, self._tables, self._name, self._make = group, group.tables, name, make
        self._reader: Reader | None = None
        self._failures = 0
        self._offloaded = self._saved = False

    def read(self, job: Callable[[Reader], _T]) -> _T:
        while True:
            reader = self._current()
            try:
                return job(reader)
            except terrace.Error as error:
                self._failed(reader, error)

    def offload(self) -> Table:
        """For a table that is read while decoding. The node brings it to DRAM, and a copy that was
        computed here is dropped when a node has it."""
        self._offloaded = True
        self._current()
        self._tables.saver.submit(self._move_to_nodes)
        return self

    def release(self) -> None:
        if not self._offloaded:
            self._reader = None

    def start(self, job: Callable[[Reader], _T]) -> Callable[[], _T]:
        """As read(), on another thread. The result waits for the job, and may be called again."""
        reader, jobs, results = self._current(), [job], list[_T]()

        def run() -> None:
            nonlocal reader
            results.append(jobs[0](reader))
            jobs.clear()  # frees what the job refers to
            del reader

        future = self._tables.fetcher.submit(run)

        def wait() -> _T:
            if not results:
                try:
                    future.result()
                except terrace.Error as error:
                    self._failed(reader, error)
                    results.append(self.read(jobs.pop()))
            return results[0]

        return wait

    def _current(self) -> Reader:
        if self._reader is None:
            self._reader = self._tables.find(self._name)
            if self._reader is not None:
                self._group.anchor = self._name
        return self._reader or self._compute()

    def _failed(self, reader: Reader, error: terrace.Error) -> None:
        if reader is not self._reader:  # an earlier job has failed there too
            return
        self._tables.failed(error)
        self._failures += 1
        self._compute()
        if self._offloaded:
            self._group.release()
            self._tables.saver.submit(self._move_to_nodes)

    def _compute(self) -> Reader:
        contents = self._make()
        self._reader = table = InMemory(contents)
        self._group.computed, band_ends = True, contents.band_ends

        def save() -> None:
            ends = None if band_ends is None else band_ends().int().cpu().contiguous()
            self._tables.put(self._name, table, ends, self._group.anchor)
            self._saved, self._group.anchor = True, self._name

        self._saved = False
        self._tables.save(table.shape.bytes, save)
        return table

    def _move_to_nodes(self) -> None:
        """On the thread of the saves."""
        if isinstance(self._reader, OnNodes):
            with contextlib.suppress(terrace.Error):  # rows come from NVMe too, only slower
                self._reader.table.prefetch()
        elif self._saved and self._failures < _FAILURES_MAX:
            self._reader = self._tables.find(self._name) or self._reader
