"""Runs for an engine that stores one edge of its tree of prefixes at a time, as opaque pages.

A run is its pages, one after the other. It is stored if one edge has all of them. The engine never
offers a page again. So if an edge leaves a stored run in its middle, the pages before the edge are
copied out of that run. Otherwise the new prompt would have a gap.
"""

from __future__ import annotations

import functools
import itertools
import mmap
import operator
import threading
from collections import OrderedDict
from collections.abc import Sequence
from typing import TypeAlias

import terrace
from terrace._library import KEYS_PER_REQUEST_MAX
from terrace.engines.batch import Batch, Started, Verdict
from terrace.engines.engine_store import EngineStore, Memory, _is_ok, _is_stored, _length
from terrace.engines.options import Options

Pages: TypeAlias = "Sequence[list[Memory]]"
Run: TypeAlias = "tuple[bytes, range]"  # its name, and the indexes of some of its pages


class PageRuns:
    """Only one thread at a time may store."""

    def __init__(self, store: EngineStore, options: Options, pages: int, cached_pages: int) -> None:
        """`pages`: of a run. `cached_pages`: of the engine. Raises as Namespace.open_runs()."""
        self._store, self._options, self.pages = store, options, pages
        self._runs = store.namespace.open_runs(pages)
        self._known_max = max(4 * cached_pages, 1 << 16)
        self._scratch: memoryview | None = None
        self._lock = threading.Lock()
        # For recent pages, the name of a run and their place in it. Guarded by _lock.
        self._known: OrderedDict[bytes, tuple[bytes, int]] = OrderedDict()

    def found(self, names: Sequence[bytes], there: Sequence[bool], runs: bytes) -> None:
        """Takes the lookup of a prompt's pages. `runs`: Result.runs."""
        with self._lock:
            for i, name in enumerate(names):
                run, place = divmod(i, self.pages)
                if run < len(runs) and runs[run]:
                    self._known[name] = names[i - place + self.pages - 1], place
                elif there[i]:
                    self._known.pop(name, None)
                if name in self._known:
                    self._known.move_to_end(name)
            while len(self._known) > self._known_max:
                self._known.popitem(last=False)

    def load(self, names: Sequence[bytes], into: Pages) -> Batch:
        """As EngineStore.load(), for pages in the order of their prompt."""
        with self._lock:
            places = list(map(self._known.get, names, itertools.repeat((b"", 0))))
        runs: list[Run] = []
        single: list[int] = []
        end = 0
        for run, its in itertools.groupby(places, operator.itemgetter(0)):
            first, end = end, end + len(list(its))
            if not run:
                single += range(first, end)
            elif places[end - 1][1] - places[first][1] == end - 1 - first:
                runs.append((run, range(first, end)))
            else:
                runs += [(run, range(i, i + 1)) for i in range(first, end)]
        batch = Batch(len(names))
        own = [names[i] for i in single], [into[i] for i in single]
        batch.include(single, self._store.load(*own, exact=True))

        def start(some: list[Run], _: terrace.Place | None) -> Started:
            size = _length(into[0])
            fetch = self._runs.fetch(
                self._keys(some), _memory(some, into),
                offsets=[places[pages[0]][1] * size for _, pages in some],
                deadline=self._options.load_seconds(len(into) * size),
            )  # fmt: skip
            return [(fetch, _of_pages(_is_ok, some))]

        for some in _requests(runs):
            batch.add([i for _, pages in some for i in pages], functools.partial(start, some))
        return batch

    def store(
        self, before: Sequence[bytes], names: Sequence[bytes], from_: Pages,
        lookup: terrace.Operation | None,
    ) -> Batch:  # fmt: skip
        """As EngineStore.store(), but it blocks. `before`: the earlier pages of the first run."""
        self._copy_out(before, _length(from_[0]), lookup)
        size, head = self.pages, min(-len(before) % self.pages, len(names))
        firsts = range(head, len(names) - size + 1, size)
        runs = [(names[i + size - 1], range(i, i + size)) for i in firsts]
        tail = head + len(runs) * size
        batch, single = Batch(len(names)), [*range(head), *range(tail, len(names))]

        def start(some: list[Run], place: terrace.Place | None) -> Started:
            put = self._runs.put(
                self._keys(some), _memory(some, from_), names=[name for name, _ in some],
                deadline=self._options.store_seconds(len(from_) * _length(from_[0])), place=place,
            )  # fmt: skip
            return [(put, _of_pages(_is_stored, some))]

        for some in _requests(runs):
            pages = [i for _, its in some for i in its]
            batch.add(pages, functools.partial(start, some), lookup)
        own = [names[i] for i in single], [from_[i] for i in single]
        singles = self._store.store(*own, [lookup] * len(single))
        singles.wait()
        batch.include(single, singles)
        good = batch.wait()
        self.found(names[:head], good[:head], b"")
        self.found(names[head:], good[head:], bytes(good[i] for i in firsts))
        return batch

    def _copy_out(
        self, pages: Sequence[bytes], size: int, lookup: terrace.Operation | None
    ) -> None:
        with self._lock:
            places = [i for i, name in enumerate(pages) if name in self._known]
        if not places:
            return
        if self._scratch is None:
            scratch = memoryview(mmap.mmap(-1, self.pages * size))
            self._store.register(scratch)
            self._scratch = scratch
        names = pages[places[0] : places[-1] + 1]
        memory: Pages = [[self._scratch[i * size : (i + 1) * size]] for i in range(len(names))]
        batch = self.load(names, memory)
        if all(batch.wait()):
            batch = self._store.store(names, memory, [lookup] * len(names))
            self.found(names, batch.wait(), b"")
        if batch.error:
            self._store.warn(batch.error)

    def _keys(self, runs: list[Run]) -> bytes:
        return self._store.namespace.raw_keys([name for name, _ in runs])


def _requests(runs: list[Run]) -> list[list[Run]]:
    return [runs[i : i + KEYS_PER_REQUEST_MAX] for i in range(0, len(runs), KEYS_PER_REQUEST_MAX)]


def _memory(runs: list[Run], pages: Pages) -> Pages:
    return [list(itertools.chain(*pages[its.start : its.stop])) for _, its in runs]


def _of_pages(verdict: Verdict, runs: list[Run]) -> Verdict:
    return lambda result: [
        good for good, (_, pages) in zip(verdict(result), runs, strict=True) for _ in pages
    ]
