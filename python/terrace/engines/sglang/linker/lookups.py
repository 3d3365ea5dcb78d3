"""Finds the prefixes of a request for which the nodes have all groups."""

from __future__ import annotations

import time
import weakref
from collections.abc import Generator, Sequence
from dataclasses import dataclass, replace
from typing import TypeVar

import numpy as np

import terrace
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.late_nodes import LateNodes, holder_of
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import seed_of
from terrace.engines.core.runs import PageNames
from terrace.engines.sglang.internals.linker import Question
from terrace.engines.sglang.linker.groups import Group, Hit, RequestState
from terrace.engines.sglang.linker.metrics import counters

# Windows and states have no runs, so each page costs a key. A search for them goes back by so many
# pages at first, and four times as far each time that it finds nothing.
_SEARCH_PAGES = 512
_LOOKUP_SECONDS_MIN = 0.001  # the client counts a deadline in milliseconds


_Value = TypeVar("_Value")
_Asks = Generator[terrace.Operation, None, _Value]  # it goes on when that lookup has ended


@dataclass
class _Budget:
    """What the nodes may still take. The steps between two lookups of a search do not count."""

    seconds: float

    def __bool__(self) -> bool:
        return self.seconds > _LOOKUP_SECONDS_MIN


class Search:
    """The lookups of one request, one after the other."""

    def __init__(self, steps: _Asks[Hit | None]) -> None:
        self._steps = steps
        self.hit: Hit | None = None  # at its end
        self._lookup: terrace.Operation | None = None
        self._has_waited = False
        self._go_on()

    def advance(self, wait_until: float) -> bool:
        """Returns whether it has ended. It waits only once for each lookup, until that time."""
        while self._lookup is not None:
            seconds = 0 if self._has_waited else max(0, wait_until - time.monotonic())
            self._has_waited = True
            try:
                self._lookup.wait(seconds)
            except TimeoutError:
                return False
            self._go_on()
        return True

    def finish(self) -> None:
        while self._lookup is not None:
            self._lookup.wait()
            self._go_on()

    def cancel(self) -> None:
        if self._lookup is not None:
            self._lookup.cancel()

    def _go_on(self) -> None:
        self._lookup = None
        self._has_waited = False
        try:
            self._lookup = next(self._steps)
        except StopIteration as end:
            self.hit = end.value


class Lookups:
    """Each rank looks up its own shard. The first rank asks for all shards, and speaks for the
    request. So the nodes keep or evict the shards of a run together."""

    def __init__(
        self, client: EngineClient, groups: Sequence[Group], options: Options, late: LateNodes,
        former_groups: Sequence[Group], *, rank: int, ranks: int,
    ) -> None:  # fmt: skip
        """`former_groups` have the keys of Terrace 0.4.0. Empty: there are none."""
        self._options = options
        self._leads = rank == 0
        self._current = _PrefixSearch(client, groups, late, ranks)
        self._former = _PrefixSearch(client, former_groups, late, ranks) if former_groups else None
        # A state lives as long as SGLang's request does.
        self._states: weakref.WeakKeyDictionary[object, RequestState] = weakref.WeakKeyDictionary()
        self.by_id: weakref.WeakValueDictionary[str, RequestState] = weakref.WeakValueDictionary()

    def state_of(self, request: object | None) -> RequestState:
        new = RequestState()
        return new if request is None else self._states.setdefault(request, new)

    def find(self, request_id: str, question: Question, salt: bytes) -> list[int]:
        """The lengths that a load can have, in pages. Blocks for at most find_deadline."""
        state = self.by_id[request_id] = self.state_of(question.request)
        state.hit = None
        search = self.search(question, salt)
        search.finish()
        state.hit = search.hit
        return [] if search.hit is None else list((search.hit.ends - search.hit.first).tolist())

    def search(self, question: Question, salt: bytes) -> Search:
        """Does not block."""
        return Search(self._steps(question, salt))

    def _steps(self, question: Question, salt: bytes) -> _Asks[Hit | None]:
        state = self.state_of(question.request)
        if not state.may_load:
            return None
        names = PageNames.of(question.hashes, salt)
        budget = _Budget(self._options.find_deadline)
        counted = self._leads and not state.counted
        counters().add("lookups")
        hit = yield from self._current.find(question, names, budget, counted=counted)
        if hit is None:
            counters().add("lookups_failed")
            return None
        state.counted = True
        state.place = hit.place
        longest = hit.ends.max(initial=hit.first)
        may_gain = not salt and longest < question.wanted.stop
        if self._former and may_gain and budget:
            # The request's save copies such a hit to the current keys.
            former = yield from self._former.find(question, names, budget, counted=False)
            if former is not None and former.ends.max(initial=hit.first) > longest:
                hit = former
        return hit if len(hit.ends) else None


class _PrefixSearch:
    """Searches under the keys of one list of groups."""

    def __init__(
        self, client: EngineClient, groups: Sequence[Group], late: LateNodes, ranks: int
    ) -> None:
        self._client = client
        self._groups = groups
        self._full, *self._trailing = groups
        self._late = late
        self._several_ranks = ranks > 1

    def find(
        self, question: Question, names: PageNames, budget: _Budget, *, counted: bool
    ) -> _Asks[Hit | None]:
        """None: the lookup has failed."""
        first = question.wanted.start
        # The nodes learn which checkpoints the prompt will add from the pages at its end.
        ends = range(max(first, len(names) - _SEARCH_PAGES) + 1, len(names) + 1)
        whole = names.part(self._full.looked_up, range(len(names)))
        found = yield from self._ask(
            [whole, *self._checkpoints(question, names, ends)], budget,
            counted=counted,
            seed=seed_of(question.hashes[-1]) if self._several_ranks else 0,
        )  # fmt: skip
        if found is None:
            return None
        hit = Hit(names, first, np.arange(0), found, self._groups, question.trailing)
        if self._late.avoids(holder_of(found.place), time.monotonic()):
            return hit
        missing = np.asarray(found.codes) != 0
        stored = first + int(np.append(missing[first : question.wanted.stop], True).argmax())
        if self._trailing:
            usable = self._restorable(question, ends, missing[len(names) :])
            usable = usable[usable <= stored]
            if not len(usable):
                last = min(stored, ends[0] - 1)
                usable = yield from self._search(question, names, last, found, budget)
        else:
            usable = np.arange(first + 1, stored + 1)
        return replace(hit, ends=usable)

    def _search(
        self, question: Question, names: PageNames, last: int, found: terrace.Result,
        budget: _Budget,
    ) -> _Asks[np.ndarray]:  # fmt: skip
        """The longest prefixes of at most `last` pages that have their checkpoints."""
        step, usable = _SEARCH_PAGES, np.arange(0)
        while last > question.wanted.start and not len(usable) and budget:
            ends = range(max(question.wanted.start, last - step) + 1, last + 1)
            parts = self._checkpoints(question, names, ends)
            more = yield from self._ask(parts, budget, counted=False, place=found.place)
            if more is None:
                break
            usable = self._restorable(question, ends, np.asarray(more.codes) != 0)
            last, step = ends[0] - 1, 4 * step
        return usable

    def _checkpoints(
        self, question: Question, names: PageNames, ends: range
    ) -> list[terrace.NamedPart]:
        """The pages of windows and states that prefixes of these lengths need."""
        return [
            names.part(
                group.looked_up,
                _pages_for(question, group, ends),
                trailing=question.trailing[group.name],
            )
            for group in self._trailing
        ]

    def _restorable(self, question: Question, ends: range, missing: np.ndarray) -> np.ndarray:
        """Those of `ends` that have all they need. `missing`: for each page of _checkpoints()."""
        usable = np.arange(ends.start, ends.stop)
        for group in self._trailing:
            pages = _pages_for(question, group, ends)
            gaps_before: np.ndarray = np.append(0, missing[: len(pages)].cumsum())
            behind: np.ndarray = usable - pages.start
            begin = np.maximum(behind - question.trailing[group.name], 0)
            usable = usable[gaps_before[behind] == gaps_before[begin]]
            missing = missing[len(pages) :]
        return usable

    def _ask(
        self, parts: list[terrace.NamedPart], budget: _Budget, **options: object
    ) -> _Asks[terrace.Result | None]:
        lookup = self._client.start(self._client.lookup_named, parts, budget.seconds, **options)
        if lookup is None:
            return None
        yield lookup
        found = self._client.result(lookup)
        budget.seconds -= found.elapsed
        return found if found.ok else None


def _pages_for(question: Question, group: Group, ends: range) -> range:
    """The device has what a window needs before the first wanted page."""
    return range(max(question.wanted.start, ends[0] - question.trailing[group.name]), ends[-1])
