"""Tells whether a prompt may be stored under the keys of Terrace 0.4.0."""

from __future__ import annotations

import time
from collections import OrderedDict

import terrace
from terrace.engines.core.runs import PageNames
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prompt_probe import Asks, PromptProbe, Sample

_MISSES_KEPT = 8192
_MISS_SECONDS = 600  # engines of 0.4.0 may still save during an upgrade


class FormerKeys:
    """Asks only for a prompt's first run. A lookup of a missing run waits for many nodes, so the
    later turns of a conversation do not repeat it."""

    def __init__(self, lead: GroupNamespace) -> None:
        """`lead`: the first group under the former keys."""
        self._lead = lead
        self._missed_at: OrderedDict[bytes, float] = OrderedDict()  # by the run's name

    def may_have(self, names: PageNames, probe: PromptProbe) -> Asks[bool]:
        """`probe` serves no other lookup. Raises terrace.Error."""
        first_run = names[: self._lead.run_blocks]
        name = first_run[-1]
        now = time.monotonic()
        if name in self._missed_at and now - self._missed_at[name] < _MISS_SECONDS:
            return False
        (found,) = yield from probe.ask([Sample(self._lead, first_run, has_all_shards=False)])
        if terrace.Status.OK in found.codes:
            return True
        if probe.failure is None:
            self._note_miss(name, now)
        return False

    def _note_miss(self, name: bytes, now: float) -> None:
        self._missed_at[name] = now
        self._missed_at.move_to_end(name)
        if len(self._missed_at) > _MISSES_KEPT:
            self._missed_at.popitem(last=False)
