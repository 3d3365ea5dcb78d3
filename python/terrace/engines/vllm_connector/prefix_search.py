"""How many tokens of a request the workers should load, by the answers of the lookup thread.

All methods run on the scheduler's thread and return at once.
"""

from __future__ import annotations

import dataclasses
import functools
import logging
import time

from terrace.engines.vllm_connector.engine_identity import EngineIdentity
from terrace.engines.vllm_connector.found import FRESH_SECONDS, Lookup
from terrace.engines.vllm_connector.late_nodes import LateNodes
from terrace.engines.vllm_connector.lookup import LookupThread
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.requests import Known
from terrace.engines.warnings import Warnings

log = logging.getLogger(f"vllm.{__name__}")

_PATIENCE_SECONDS = 1.0  # with the lookup thread, beyond find_deadline


class PrefixSearch:
    def __init__(
        self,
        lookups: LookupThread,
        identity: EngineIdentity,
        statistics: Statistics,
        find_deadline: float,
    ) -> None:
        self._lookups, self._identity, self._statistics = lookups, identity, statistics
        self._patience = find_deadline + _PATIENCE_SECONDS
        self._late_nodes, self._warnings = LateNodes(), Warnings(log)

    def ask(self, known: Known) -> None:
        self.release(known)
        known.update = self._identity.update
        known.lookup = lookup = self._lookup_of(known, loads=True)
        if self._lookups.reads_former:
            known.former_lookup = dataclasses.replace(
                lookup, counted=False, may_split=False, former=True, leases=[], missing=[]
            )
        for each in known.lookups:
            self._lookups.add(each)

    def find_place(self, known: Known) -> None:
        """For the saves of a request that has no answer of a lookup."""
        known.needs_place, known.placing = False, self._lookup_of(known, loads=False)
        known.placing_until = known.placing.asked + self._patience
        self._lookups.add(known.placing)

    def release(self, known: Known) -> None:
        for lookup in known.lookups:
            self._lookups.drop(lookup)
        known.lookup = known.former_lookup = None

    def load_ended(self, known: Known, *, late: bool) -> None:
        now, lookup = time.monotonic(), known.lookup
        if lookup is not None and late and known.compute_seconds:
            pause = self._late_nodes.late(lookup.holder, known.compute_seconds, now)
            self._statistics.add("loads_late")
            self._warnings.log(
                f"a load from node {lookup.holder:016x} was late, so for {pause:.1f} s the engine "
                "computes what that node has"
            )
        elif lookup is not None:
            self._late_nodes.in_time(lookup.holder, now)
        self.release(known)

    def _lookup_of(self, known: Known, *, loads: bool) -> Lookup:
        request, earlier, awaited = known.request, known.counted, known.awaited
        subject = functools.partial(known.subject, self._identity.update)
        first = earlier is None or not earlier.begun
        hashes, tokens = list(known.hashes.all()), request.num_prompt_tokens
        if awaited is not None and awaited.partial is not None:
            hashes[awaited.partial.index :] = [awaited.partial.hash]
        # The nodes have counted the request when prefill looked it up.
        lookup = Lookup(
            hashes, known.hash_tokens, tokens, request.num_tokens - 1, subject, known.retention,
            first and not awaited, loads,
        )  # fmt: skip
        lookup.may_split = self._lookups.choice.splits and request.is_text
        lookup.compares = awaited is None  # a prefill would stall the other requests of decode
        if earlier is None:
            self._statistics.add("lookups")
        if first:
            known.counted = lookup
        return lookup

    def loadable(self, known: Known) -> int | None:
        """The tokens after those of vLLM's own cache. None: not known yet."""
        lookup = self._answer(known)
        if lookup is None:
            return 0 if known.gave_up else None
        computed, failed = known.local_tokens, lookup.failed
        if lookup.place is not None or failed:  # neither: the prompt has no full block
            known.place, known.needs_place = lookup.place or known.place, False
        if failed:
            self._statistics.add("lookups_failed")
            lookup.failed = False  # it is counted
        tokens = known.found_tokens = lookup.hit_tokens
        known.found_tail = lookup.tail
        if (shared := lookup.attended_tokens) > tokens and known.awaited is None:
            # vLLM has freed the windows before the end of its own hit.
            known.request.branch = max(known.request.branch, shared, computed)
        # vLLM's own cache may have blocks that the nodes lost.
        known.stored_tokens = tokens if lookup.missing else computed
        former, known.loads_former = known.former_lookup, False
        if former is not None and (more := former.hit_tokens) > tokens:
            # The request then saves these blocks under the current identity.
            lookup, tokens, known.loads_former, known.place = former, more, True, former.place
        known.stored_runs = lookup.runs
        if lookup.missing:
            known.exact_hashes = lookup.exact_hashes or 0
        if known.awaited is not None:
            return self._handed_over(known, lookup, tokens, failed=failed)
        return max(0, self._worth_loading(known, lookup, tokens) - computed)

    def _worth_loading(self, known: Known, lookup: Lookup, stored: int) -> int:
        """The end of the load, in tokens."""
        computed, end = known.local_tokens, stored
        if not self._lookups.choice.splits:  # they may have been refused since the lookup
            lookup.split = None
        if lookup.missing and lookup.split is not None:
            end = lookup.split_end()
        elif self._late_nodes.avoids(lookup.holder, time.monotonic()):
            end = 0
        elif lookup.worth_tokens is not None and max(lookup.worth_tokens, computed) < stored:
            end = lookup.hit(max(lookup.worth_tokens, computed))
        share = max(0, end - computed) / (lookup.tokens_max + 1)
        known.compute_seconds = share * lookup.compute_seconds
        spared = max(0, stored - max(end, computed))
        # vLLM asks again in each step until the request fits.
        self._statistics.add("tokens_not_worth_loading", max(0, spared - known.spared_tokens))
        known.spared_tokens = max(spared, known.spared_tokens)
        return end

    def _handed_over(
        self, known: Known, lookup: Lookup, stored: int, *, failed: bool
    ) -> int | None:
        """As loadable(). `stored`: the tokens of full blocks that the nodes have."""
        assert known.lookup is not None
        assert known.awaited is not None
        awaited, partial = known.awaited, known.awaited.partial
        missing, unit = lookup.missing, known.hash_tokens
        complete = dataclasses.replace(lookup, missing=[bytearray(len(each)) for each in missing])
        wanted = complete.restorable(awaited.tokens)
        if self._lookups.finds_tails and missing:
            wanted = min(awaited.tokens // unit * unit, known.hashed_tokens())
        if partial is not None and missing:
            wanted = partial.end if awaited.tokens == partial.end else wanted
            if not any(1 in each for each in missing):
                stored = partial.end
        found = max(stored, known.local_tokens)
        if not awaited.over:
            lacks = found < wanted and not failed
            in_vain = lacks and self._identity.differs_from_prefill(awaited.identity)
            progress = max(found, lookup.attended(awaited.tokens))  # checkpoints come last
            if lacks and not in_vain and awaited.goes_on(progress, known.lookup.asked):
                self.release(known)
                return None
            awaited.over = True
            self._statistics.add("handovers")
            self._statistics.add("handovers_incomplete", int(found < wanted or failed))
            self._statistics.add("handovers_of_other_identity", int(in_vain))
            self._statistics.add("handover_seconds", time.monotonic() - awaited.begun)
        return found - known.local_tokens

    def _answer(self, known: Known) -> Lookup | None:
        """The request's lookup, if it is done and still holds."""
        now = time.monotonic()
        if not self._identity.current or (known.awaited and now < known.awaited.ask_at):
            return None
        lookup = known.lookup
        age = 0 if lookup is None else now - lookup.asked
        outdated = known.update != self._identity.update
        if lookup is None or outdated or (lookup.done and age > FRESH_SECONDS):
            self.ask(known)
        elif lookup.done and (known.former_lookup or lookup).done:
            return lookup
        elif age > self._patience:
            self._statistics.add("lookups_failed")
            self.release(known)
            known.gave_up, known.needs_place = True, False
        return None
