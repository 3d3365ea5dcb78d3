"""Decides for vLLM's waiting queue as a whole which request loads, which computes and which waits.

The order of admission stays vLLM's. A request that must wait keeps its turn: later ones wait too.
A request that loads keeps its place in the batch, and later ones use the GPU meanwhile. All methods
run on the scheduler's thread.
"""

from __future__ import annotations

import enum
import itertools
import math
import time
from collections.abc import Callable, Mapping, Sized
from dataclasses import replace

from terrace.engines.core.features import Features
from terrace.engines.core.hit_counter import HitCounter
from terrace.engines.core.load_rule import OtherRequests
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.options import Options
from terrace.engines.vllm.connector.scheduler import ways
from terrace.engines.vllm.connector.scheduler.admission import Admission
from terrace.engines.vllm.connector.scheduler.disk_hits import DiskHits
from terrace.engines.vllm.connector.scheduler.jumps import Jumps
from terrace.engines.vllm.connector.scheduler.loads_in_flight import LoadsInFlight
from terrace.engines.vllm.connector.scheduler.offers import Offers
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_state import Offer, RequestState
from terrace.engines.vllm.internals import needs
from terrace.engines.vllm.internals import scheduler as vllm

# The head of a queue: its first requests, and further ones until they fill two steps.
_HEAD_REQUESTS_MIN, _HEAD_REQUESTS_MAX, _HEAD_STEPS = 8, 64, 2
_ANSWER_TOKENS = 16  # that each running request can still add while a load begins
_BUSY_SECONDS = 1.0  # for which an engine counts as busy after a step with several requests


class Wait(enum.Enum):
    """Why the connector has no answer for vLLM yet."""

    IN_LINE = enum.auto()  # the request keeps its turn
    ASIDE = enum.auto()  # it waits for another request, an engine or a disk, so later ones may pass


class Planner:
    def __init__(  # noqa: PLR0917
        self,
        engine: vllm.Scheduler,
        options: Options,
        features: Features,
        lookups: RequestLookups,
        offers: Offers,
        jumps: Jumps,
        claims: Sized,
        statistics: Statistics,
        *,
        hits: HitCounter,
    ) -> None:
        self._engine, self._queue, self._options = engine, engine.queue, options
        self._features, self._statistics = features, statistics
        self._lookups, self._offers, self._jumps = lookups, offers, jumps
        self._claims = claims
        self._hits = hits
        self._loads = LoadsInFlight(engine.hash_tokens, resumes_anywhere=engine.keeps_prefix)
        self._disk_hits = DiskHits(lookups, statistics)
        self._admission = Admission(
            engine.all_rules, engine.blocks.usable, engine.step_tokens * engine.steps_in_flight,
            engine.draft_tokens,
        )  # fmt: skip
        self._blocks_per_token = sum(1 / rule.block_tokens for rule in engine.all_rules)
        self._abandoned: set[str] = set()  # requests that have ended before their loads
        self._followers = 0  # in this step: requests that wait for another one's load
        self._busy_until = 0.0
        self.layers_wait = False  # as WorkerMetadata.layers_wait, on all workers

    @property
    def has_loads(self) -> bool:
        return bool(self._loads or self._abandoned or self._jumps.loads)

    def may_load(self, state: RequestState) -> bool:
        """A MultiConnector waits for the answers of all its connectors, so a lookup would delay
        the transfer of another one."""
        refuses = state.request.refuses_loads or state.awaits_foreign_transfer
        return not refuses and self._wants_stored_kv(state)

    def _wants_stored_kv(self, state: RequestState) -> bool:
        refuses = state.load.gave_up or state.load.resumes or state.options.max_load_tokens == 0
        return needs.LOADS in self._features and not (refuses or state.request.skips_cache)

    # Before vLLM asks.

    def arrive(self, state: RequestState) -> None:
        """Asks the nodes at once, unless the request is far from the head of the queue."""
        if self._queue.length() < _HEAD_REQUESTS_MIN and self._is_looked_up_early(state):
            self._lookups.current(state)

    def look_ahead(self, states: Mapping[str, RequestState], *, prefetches: bool) -> None:
        """Keeps the answers for the head of the queue fresh."""
        if prefetches:
            self._disk_hits.advance()
        for queue in self._queue.queues():
            tokens_left = _HEAD_STEPS * self._engine.step_tokens
            requests_min = _HEAD_REQUESTS_MIN + len(self._disk_hits.waiting)
            for number, vllm_request in enumerate(itertools.islice(queue, _HEAD_REQUESTS_MAX)):
                if number >= requests_min and tokens_left <= 0:
                    break
                tokens_left -= vllm_request.num_tokens
                state = states.get(vllm.id_of(vllm_request))
                if (
                    state
                    and not vllm_request.num_computed_tokens
                    and self._is_looked_up_early(state)
                ):
                    lookup = self._lookups.current(state)
                    if prefetches and self._disk_hits.wants_prefetch(lookup):
                        self._disk_hits.prefetch(lookup, self._queue.cached_tokens(vllm_request))

    def _is_looked_up_early(self, state: RequestState) -> bool:
        """The others ask when vLLM does: their question depends on its own hit, or on the time."""
        if state.options.max_load_tokens is not None or state.is_ingest:
            return False
        prefill = state.remote_prefill
        is_due = prefill is None or time.monotonic() >= prefill.ask_at
        return is_due and self.may_load(state)

    # When vLLM asks.

    def begin_turn(self, state: RequestState) -> None:
        """The request has no blocks. It may have had some, before a failed load or a reset."""
        self._loads.remove(state.request.request_id)
        self._admission.remove(state.request.request_id)
        state.load.offer = None

    def has_loaded_requests(self) -> bool:
        """Whether some request waits only for vLLM to reach it in the queue."""
        return any(not state.load.is_in_flight for state in self._loads)

    def offer(self, state: RequestState, local: int) -> Offer | Wait:
        """The load of a prefix behind the `local` tokens of vLLM's own cache."""
        nothing, prefill = Offer.nothing(local), state.remote_prefill
        rest = state.request.num_tokens - 1 - local
        if not self.may_load(state) or (prefill is None and rest < self._engine.hash_tokens):
            return nothing
        if prefill is not None and time.monotonic() < prefill.ask_at:
            return Wait.ASIDE
        lookup = self._lookups.current(state, local)
        self._jumps.watch(state, lookup)
        if not lookup.decides(local):
            self._lookups.wait(lookup, local, is_idle=not self._queue.running())
        if (answer := self._lookups.answer_of(state, lookup)) is None:
            if prefill is not None:
                return Wait.ASIDE
            # A step's delay costs more than computing less than a run.
            is_short = rest < self._options.run_tokens and not self._options.always_load
            is_short &= self._queue.running() > 0
            return nothing if is_short or lookup.decides(local) else self.wait_for_answer(state)
        state.load.gave_up = lookup.answer is None
        overlaps = self._lookups.overlaps  # they may have been refused since the lookup
        offer = self._offers.make(state, lookup.question, answer, local, overlaps=overlaps)
        if offer is None:
            self._lookups.release(state)
        return offer or Wait.ASIDE

    def offer_nothing(self, state: RequestState, local: int) -> Offer | Wait:
        """For a request that may not load. The workers' identity must be known."""
        if (foreign := state.foreign) is None:
            return Offer.nothing(local)
        if not foreign.is_checked:
            foreign.is_checked = True
            if not self._offers.shares_kv(foreign):
                state.options = replace(state.options, max_load_tokens=0)
                return self._isolate(state, (foreign.identity, foreign.is_lossy), 0, local)
            if self._engine.cuts_last_window(tokens := state.request.num_prompt_tokens):
                last = max(0, len(state.request.block_hashes) - 1)
                return self._isolate(state, tokens, last, local)
        elif foreign.allocations == 1 and self._lookups.jumps and self._wants_stored_kv(state):
            # The transfer has failed. vLLM allows no second load, but a jump needs none.
            lookup = self._lookups.current(state, local)
            self._lookups.wait(lookup, local, is_idle=not self._queue.running())
            self._jumps.watch(state, lookup)
        return Offer.nothing(local)

    def _isolate(self, state: RequestState, cause: object, first: int, local: int) -> Offer | Wait:
        """The request saves nothing from hash `first` on. Those blocks get other names in vLLM's
        own cache, or a later request would find them there and save them."""
        if why := self._features.why_off(needs.ISOLATION):
            why = (
                f"vLLM's cache has got KV from a prefill engine that must not be stored, and {why}"
            )
            self._features.turn_off(why, needs.SAVES)
            return Offer.nothing(local)
        state.request.rename_blocks(ascii(cause).encode(), first)
        tokens, limit = first * self._engine.hash_tokens, state.options.max_offload_tokens
        if limit is None or limit > tokens:
            state.options = replace(state.options, max_offload_tokens=tokens)
        # vLLM must ask its own cache again if its hit has such a block, or if all names are new.
        return Wait.IN_LINE if local > tokens or not first else Offer.nothing(local)

    def wait_for_answer(self, state: RequestState) -> Wait:
        now = time.monotonic()
        if state.load.waits_since is None:
            state.load.waits_since = now
        is_late = now - state.load.waits_since > self._options.common.find_deadline
        return Wait.ASIDE if is_late else Wait.IN_LINE

    def _with_way(self, state: RequestState, offer: Offer, others: OtherRequests) -> Offer:
        prompt, engine, stored = state.request.num_tokens, self._engine, offer.answer.hit_tokens
        back = ways.next_back(offer.answer, offer.begin, prompt, engine.resume.alignment)
        has_all = back.start < stored < back.stop + engine.resume.alignment  # but a partial block
        is_forced = self._options.layerwise and needs.BY_LAYER in self._features
        if is_forced:  # the batch waits for such a load, so a longer one spares the GPU nothing
            offer = replace(offer, end_max=min(offer.end, offer.end_max))
            others = OtherRequests()
        is_final = is_forced and offer.end >= stored and self._may_load_by_layer(state, offer)
        if back and has_all and not is_final:
            offer = ways.before_jump(offer, others)
        else:
            offer = ways.without_jump(offer, others)
        if others or not self._may_load_by_layer(state, offer):
            return offer
        if is_forced:
            return replace(offer, by_layer=True)
        is_known = self.layers_wait and offer.answer.holder in self._offers.punctual
        if is_known and offer.end >= stored and not state.remote_prefill:
            return ways.by_layer_if_it_pays(offer, prompt, engine.step_tokens)
        return offer

    def _may_load_by_layer(self, state: RequestState, offer: Offer) -> bool:
        # vLLM may run fewer tokens in a full CUDA graph, whose layers do not wait.
        has_rest = state.request.num_tokens - offer.end > 1 + self._engine.draft_tokens
        is_plain = offer.end > offer.begin and not offer.overlaps
        # Such a load cannot wait for the second save of the blocks that it evicts.
        return needs.BY_LAYER in self._features and has_rest and is_plain and not self._claims

    def _others(self, own: RequestState, offer: Offer) -> OtherRequests:
        """Waiting requests with the same hit do not count, because they gain what this one does."""
        if offer.answer.hit_tokens <= offer.begin:
            return OtherRequests()
        prefetching = self._disk_hits.waiting - {own.request.request_id}
        hashes = offer.answer.hit_tokens // self._engine.hash_tokens
        last = slice(hashes - 1, hashes)
        head = itertools.islice(itertools.chain(*self._queue.queues()), _HEAD_REQUESTS_MAX)
        waiting = sum(
            not other.num_computed_tokens
            and other.request_id not in prefetching
            and other.block_hashes[last] != own.request.block_hashes[last]
            for other in map(vllm.Request, head)
        )
        loading = len(self._loads) + sum(1 for _ in self._jumps.backs())
        computing = self._queue.running() + waiting
        were_running = time.monotonic() < self._busy_until
        return OtherRequests(computing, loading, len(prefetching), were_running)

    def admit(self, state: RequestState, offer: Offer) -> Offer | Wait:
        """Whether the request may begin now. Also chooses how it loads."""
        request, backs = state.request, self._jumps.backs() if self.may_load(state) else ()
        rest = range(offer.begin, request.num_tokens - 1)
        # Without a connector, the queue would wait for the whole prefill of that request.
        if any(self._loads.brings(back, state, rest) for back in backs):
            self._statistics.add("loads_shared", state.load.followed is None)
            state.load.followed = -1, ""
            return Wait.ASIDE if self._engine.shares_steps else Wait.IN_LINE
        others = self._others(state, offer)
        if offer.fill is None:
            offer = self._with_way(state, offer, others)
        # The other waiting requests may be unable to use the GPU.
        may_wait = self._queue.running() and not self._offers.avoids(offer.answer.holder)
        if self._disk_hits.waits(state, offer, others if may_wait else OtherRequests()):
            return Wait.ASIDE
        tokens = offer.last - offer.begin
        waits_for_load = tokens > 0 and not offer.by_layer
        # After a failed load, vLLM's queue has the request before the loads that it would wait for.
        if self._loads and not ((state.load.had_turn or state.load.resumes) and tokens == 0):
            places = self._queue.free_places() - len(self._loads) - self._followers
            if places + (self._queue.loads_beyond_places() if waits_for_load else 0) <= 0:
                return Wait.IN_LINE
            if self._follows(state, offer):
                self._followers += 1
                return Wait.ASIDE
        if waits_for_load:
            longest = max(request.num_tokens, offer.slots)
            if not self._admission.admits(request.request_id, offer.slots, longest):
                return Wait.IN_LINE
            # vLLM cannot preempt a load, so it would interrupt an answer that needs a block.
            blocks = self._queue.running() * _ANSWER_TOKENS * self._blocks_per_token
            self._queue.spare_blocks(request.request_id, math.ceil(blocks))
            self._queue.add_slots(request.request_id, offer.slots - offer.last)
        state.load.offer = offer
        return offer

    def _follows(self, state: RequestState, offer: Offer) -> bool:
        """Whether it waits for another request's load, and then hits in vLLM's own cache. After a
        wait that has brought it nothing, it loads by itself."""
        if state.is_ingest or state.request.skips_cache:
            return False
        end = max(offer.last, offer.end_max)  # also if it would jump
        leader = self._loads.leader_with_documents(state, offer.begin)
        if leader is None and end <= offer.begin:
            return False
        earlier = state.load.followed
        if earlier is not None and earlier[0] == offer.begin:
            return earlier[1] in self._loads
        if (leader := leader or self._loads.leader_of(state, offer.begin, end)) is not None:
            state.load.followed = offer.begin, leader
            self._statistics.add("loads_shared")
        return leader is not None

    # After vLLM has given the request blocks.

    def begin_load(self, state: RequestState, tokens: int) -> Offer:
        """vLLM may take fewer tokens than the offer has."""
        request, offer = state.request, state.load.offer
        assert offer is not None
        if offer.fill is None:
            offer = state.load.offer = replace(offer, end=offer.begin + tokens)
        self._statistics.add("tokens_not_worth_loading", offer.spared_tokens)
        state.load.waits_since = state.load.followed = None
        state.load.had_turn = True
        self._statistics.add("loads_by_layer" if offer.by_layer else "loads_plain")
        if not offer.by_layer:
            state.load.is_in_flight = True
            self._admission.add(
                request.request_id, offer.slots, max(request.num_tokens, offer.slots)
            )
            is_shared = self._engine.caches_prefixes and not state.is_ingest
            self._loads.add(state, offer, is_shared=is_shared)
        return offer

    def begin_run(self, state: RequestState) -> None:
        """Without a load of this connector, or after it."""
        self._disk_hits.remove(state.request.request_id)
        if state.foreign is not None:
            state.foreign.allocations += 1
            state.load.had_turn = True
        offer, state.load.offer = state.load.offer, None
        if self._loads.remove(state.request.request_id) is None and offer is not None:
            self._statistics.add("tokens_not_worth_loading", offer.spared_tokens)
        state.load.waits_since = state.load.followed = None
        if state.request.request_id not in self._jumps.watched:
            self._lookups.release(state)

    def end_load(self, state: RequestState, *, late: bool, gives_up: bool) -> None:
        offer, state.load.offer = state.load.offer, None
        if offer is not None and offer.end > offer.begin:
            self._offers.load_ended(offer, late=late)
            if not gives_up:
                self._count_hit(offer)
        state.load.gave_up |= gives_up
        self._lookups.release(state)

    def _count_hit(self, offer: Offer) -> None:
        """A handover saves no prefill. Of an overlap, only the workers know what they loaded."""
        answer = offer.answer
        if answer.missing and not (offer.is_handover or offer.overlaps):
            self._hits.count(answer.tiers, answer.block_tokens, range(offer.begin, offer.end))

    def end_transfers(self, request_ids: set[str], states: Mapping[str, RequestState]) -> None:
        """No worker writes to the blocks of these requests any more."""
        self._abandoned -= request_ids
        for state in filter(None, map(states.get, request_ids)):
            state.load.is_in_flight = False

    def end_step(self, step: vllm.Step) -> None:
        self._queue.end_step()
        self._lookups.end_step()
        self._admission.end_step(step.scheduled)
        self._followers = 0
        if len(step.scheduled) > 1:
            self._busy_until = time.monotonic() + _BUSY_SECONDS

    def remove(self, state: RequestState) -> None:
        offer = state.load.offer
        if offer is not None and offer.by_layer and state.request.num_output_tokens:
            self._count_hit(offer)  # it has ended in the step of its load
        self._admission.remove(state.request.request_id)
        if self._loads.remove(state.request.request_id) and state.load.is_in_flight:
            self._abandoned.add(state.request.request_id)
        self._jumps.remove(state.request.request_id)
        self._disk_hits.remove(state.request.request_id)
        self._lookups.remove(state)

    def without_loads(self, reset: Callable[[], bool]) -> bool:
        """Empties vLLM's own cache although requests wait with loaded blocks. vLLM computes them
        then, because it keeps their blocks reserved, so a second load might never fit."""
        waiting = list(self._loads)
        holders = [*(state.request.request_id for state in waiting), *self._abandoned]
        tables = [table for each in holders for table in self._engine.blocks.tables(each)]
        if not self._engine.blocks.while_free(tables, reset):
            return False
        for state in waiting:
            self._queue.restart(state.request.theirs)
            self._admission.remove(state.request.request_id)
            state.load.gave_up = True
        return True
