"""Finds the prefixes of a request for which the nodes have all groups."""

from __future__ import annotations

import time
import weakref
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

import terrace
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.late_nodes import LateNodes, holder_of
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import seed_of
from terrace.engines.core.runs import PageNames
from terrace.engines.sglang.internals.linker import Question
from terrace.engines.sglang.linker.groups import Group, Hit, RequestState

# Windows and states have no runs, so each page costs a key. A search for them goes back by so many
# pages at first, and four times as far each time that it finds nothing.
_SEARCH_PAGES = 512
_LOOKUP_SECONDS_MIN = 0.001  # the client counts a deadline in milliseconds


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
        state.hit, first = None, question.wanted.start
        if not state.may_load:
            return []
        names = PageNames.of(question.hashes, salt)
        deadline = time.monotonic() + self._options.find_deadline
        counted = self._leads and not state.counted
        answer = self._current.find(question, names, deadline, counted=counted)
        if answer is None:
            return []
        hit, usable = answer
        state.counted = True
        state.place = hit.place
        longest = usable.max(initial=first)
        may_gain = not salt and longest < question.wanted.stop
        if self._former and may_gain and time.monotonic() + _LOOKUP_SECONDS_MIN < deadline:
            # The request's save copies such a hit to the current keys.
            answer = self._former.find(question, names, deadline, counted=False)
            if answer is not None and answer.ends.max(initial=first) > longest:
                hit, usable = answer
        if len(usable):
            state.hit = hit
        return list((usable - first).tolist())


class _Answer(NamedTuple):
    hit: Hit
    ends: np.ndarray  # the pages of each prefix that can be loaded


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
        self, question: Question, names: PageNames, deadline: float, *, counted: bool
    ) -> _Answer | None:
        """None: the lookup has failed."""
        first = question.wanted.start
        # The nodes learn which checkpoints the prompt will add from the pages at its end.
        ends = range(max(first, len(names) - _SEARCH_PAGES) + 1, len(names) + 1)
        whole = names.part(self._full.looked_up, range(len(names)))
        found = self._ask(
            [whole, *self._checkpoints(question, names, ends)], deadline,
            counted=counted,
            seed=seed_of(question.hashes[-1]) if self._several_ranks else 0,
        )  # fmt: skip
        if found is None:
            return None
        hit = Hit(names, first, found.runs, self._groups, found.place)
        if self._late.avoids(holder_of(found.place), time.monotonic()):
            return _Answer(hit, np.arange(0))
        missing = np.asarray(found.codes) != 0
        stored = first + int(np.append(missing[first : question.wanted.stop], True).argmax())
        if self._trailing:
            usable = self._restorable(question, ends, missing[len(names) :])
            usable = usable[usable <= stored]
            if not len(usable):
                usable = self._search(question, names, min(stored, ends[0] - 1), found, deadline)
        else:
            usable = np.arange(first + 1, stored + 1)
        return _Answer(hit, usable)

    def _search(
        self, question: Question, names: PageNames, last: int, found: terrace.Result,
        deadline: float,
    ) -> np.ndarray:  # fmt: skip
        """The longest prefixes of at most `last` pages that have their checkpoints."""
        step, usable = _SEARCH_PAGES, np.arange(0)
        while last > question.wanted.start and not len(usable) and time.monotonic() < deadline:
            ends = range(max(question.wanted.start, last - step) + 1, last + 1)
            parts = self._checkpoints(question, names, ends)
            if (more := self._ask(parts, deadline, counted=False, place=found.place)) is None:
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
        self, parts: list[terrace.NamedPart], deadline: float, **options: object
    ) -> terrace.Result | None:
        seconds = deadline - time.monotonic()
        lookup = self._client.start(self._client.lookup_named, parts, seconds, **options)
        found = None if lookup is None else self._client.result(lookup)
        return found if found is not None and found.ok else None


def _pages_for(question: Question, group: Group, ends: range) -> range:
    """The device has what a window needs before the first wanted page."""
    return range(max(question.wanted.start, ends[0] - question.trailing[group.name]), ends[-1])
