"""Runs the search for a request's stored prefix, without blocking SGLang's scheduler."""

from __future__ import annotations

import time
import weakref
from collections.abc import Sequence
from dataclasses import replace

import terrace
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.late_nodes import LateNodes
from terrace.engines.core.node_gauges import NodeGauges
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import seed_of
from terrace.engines.core.runs import PageNames
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import Asks, PromptFacts, PromptProbe, Sample, begun
from terrace.engines.core.search.rules import ResumeRule
from terrace.engines.core.search.seen_prompts import SeenPrompts
from terrace.engines.sglang.internals.linker import Question
from terrace.engines.sglang.linker.groups import Group, Hit, RequestState
from terrace.engines.sglang.linker.metrics import counters

_CHECKPOINT_REACH_TOKENS = 512  # SGLang keeps a state only at multiples of up to 256 tokens
_LOOKUP_SECONDS_MIN = 0.001  # the client counts a deadline in milliseconds


class Search:
    """The lookups for one request, which follow each other."""

    def __init__(self, steps: Asks[Hit | None]) -> None:
        self._steps = steps
        self.hit: Hit | None = None  # at its end
        self._lookups: list[terrace.Operation] = []
        self._has_waited = False
        self._go_on()

    def advance(self, wait_until: float) -> bool:
        """Returns whether it has ended. It waits only once for each lookup, until that time."""
        while self._lookups:
            seconds = 0 if self._has_waited else max(0, wait_until - time.monotonic())
            self._has_waited = True
            try:
                self._wait(seconds)
            except TimeoutError:
                return False
        return True

    def finish(self) -> None:
        while self._lookups:
            self._wait(None)

    def cancel(self) -> None:
        for lookup in self._lookups:
            lookup.cancel()

    def _wait(self, seconds: float | None) -> None:
        for lookup in self._lookups:
            lookup.wait(seconds)
        self._go_on()

    def _go_on(self) -> None:
        self._lookups = []
        self._has_waited = False
        try:
            self._lookups = next(self._steps)
        except StopIteration as end:
            self.hit = end.value


class Lookups:
    """Each rank looks up the first shard and its own. The first rank asks for all shards, and
    speaks for the request. So the nodes keep or evict the shards of a run together."""

    def __init__(
        self, client: EngineClient, groups: Sequence[Group], options: Options, late: LateNodes,
        former_groups: Sequence[Group], *, rank: int, ranks: int,
    ) -> None:  # fmt: skip
        """`former_groups` have the keys of Terrace 0.4.0. Empty: there are none."""
        self._client = client
        self._groups = groups
        self._former_groups = former_groups
        self._options = options
        self._late = late
        self._node_gauges = NodeGauges(client, counters().set_gauge)
        self._leads = rank == 0
        self._several_ranks = ranks > 1
        self._page_tokens = groups[0].looked_up.rule.block_tokens
        self._without_former_hit = SeenPrompts(self._page_tokens)
        self._resume = ResumeRule(self._page_tokens, reach=_CHECKPOINT_REACH_TOKENS)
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
        return sorted(state.hit.lengths()) if state.hit else []

    def search(self, question: Question, salt: bytes, claimed_pages: int = 0) -> Search:
        """Does not block. The nodes count the first `claimed_pages` as hits."""
        self._node_gauges.update()
        probe = self._probe(question, salt, claimed_pages)
        return Search(self._within_deadline(self._steps(question, probe), probe))

    def _probe(self, question: Question, salt: bytes, claimed_pages: int = 0) -> PromptProbe:
        seed = seed_of(question.hashes[-1]) if self._several_ranks else 0
        return PromptProbe(
            self._client, PromptFacts(salt, seed=seed), self._options.find_deadline,
            claimed_pages * self._page_tokens,
        )  # fmt: skip

    def _within_deadline(self, steps: Asks[Hit | None], probe: PromptProbe) -> Asks[Hit | None]:
        """All lookups share one deadline. SGLang's steps between two of them do not count."""
        try:
            while True:
                (lookup,) = next(steps)
                yield [lookup]
                elapsed = self._client.result(lookup).elapsed
                probe.deadline = max(probe.deadline - elapsed, _LOOKUP_SECONDS_MIN)
        except StopIteration as end:
            hit: Hit | None = end.value
            return hit
        except terrace.Error as error:
            self._client.warn(str(error))
            counters().add("lookups_failed")
            return None

    def _steps(self, question: Question, probe: PromptProbe) -> Asks[Hit | None]:
        state = self.state_of(question.request)
        if not state.may_load:
            return None
        names = PageNames.of(question.hashes, probe.salt)
        counters().add("lookups")
        counted = self._leads and not state.counted
        former_check = begun(self._may_have_former_keys(question, names))
        hit = yield from self._find(self._groups, names, question.wanted, probe, counted=counted)
        may_have_former_keys = yield from former_check
        if hit is None:
            counters().add("lookups_failed")
            return None
        if counted:
            state.offered_stamp = probe.claim_stamp
        state.counted = True
        state.place = hit.stored.place
        if may_have_former_keys and hit.end < question.wanted.stop and probe.failure is None:
            former = yield from self._find_former(names, question.wanted, probe)
            if former and former.end > hit.end:  # the request's save copies it to the current keys
                hit = replace(former, has_former_keys=True)
        if self._reads_former_keys(names) and not hit.has_former_keys:
            self._without_former_hit.add(names)
        is_avoided = self._late.avoids(hit.stored.holder, time.monotonic())
        return hit if hit and not is_avoided else None

    def _reads_former_keys(self, names: PageNames) -> bool:
        return bool(self._former_groups) and not names.suffix

    def _may_have_former_keys(self, question: Question, names: PageNames) -> Asks[bool]:
        """Asks only for the first run. A lookup of a missing run waits for many nodes, so the later
        turns of a conversation do not repeat it."""
        if not self._reads_former_keys(names) or self._without_former_hit.has_beginning_of(names):
            return False
        lead = self._former_groups[0].looked_up
        sample = Sample(lead, names[: lead.run_blocks], has_all_shards=False)
        (first,) = yield from self._probe(question, b"").ask([sample])
        return terrace.Status.OK in first.codes

    def _find_former(self, names: PageNames, wanted: range, probe: PromptProbe) -> Asks[Hit | None]:
        probe.place = None
        probe.claimed_tokens = 0
        return (yield from self._find(self._former_groups, names, wanted, probe, counted=False))

    def _find(
        self, groups: Sequence[Group], names: PageNames, wanted: range, probe: PromptProbe, *,
        counted: bool,
    ) -> Asks[Hit | None]:  # fmt: skip
        """None: the lookup has failed."""
        size = self._page_tokens
        looked_up = [group.looked_up for group in groups]
        cached = wanted.start * size
        limit = wanted.stop * size
        search = PrefixSearch(probe, looked_up, names, size, self._resume, cached_tokens=cached)
        yield from search.find(limit, len(names) * size, counted=counted, lease=0)
        if probe.failure is not None:
            return None
        yield from search.find_checkpoint(limit, lease=0)
        stored = search.answer(limit)
        return Hit(names, groups, search, stored, wanted.start, stored.hit_tokens // size)
