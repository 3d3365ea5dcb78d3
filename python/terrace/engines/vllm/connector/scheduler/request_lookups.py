"""Each request's lookups: when they are asked, renewed and waited for.

All methods run on the scheduler's thread.
"""

from __future__ import annotations

import functools
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.engine_identity import EngineIdentity
from terrace.engines.vllm.connector.scheduler.lookup import FRESH_SECONDS, Answer, Lookup, Question
from terrace.engines.vllm.connector.scheduler.lookup_service import LookupService
from terrace.engines.vllm.connector.scheduler.request_state import RequestState

_PATIENCE_SECONDS = 1.0  # with the lookup thread, beyond find_deadline
# In one step, for all answers. With async scheduling the device works on the step before meanwhile.
_WAIT_SECONDS, _IDLE_WAIT_SECONDS = 0.005, 0.02
_WAITS_IN_VAIN_MAX = 3  # then the scheduler waits no more, until an answer is quick again


class RequestLookups:
    def __init__(
        self,
        service: LookupService,
        identity: EngineIdentity,
        statistics: Statistics,
        find_deadline: float,
        claimed_tokens: Callable[[RequestState], int] = lambda _: 0,
    ) -> None:
        """`claimed_tokens`: as ClaimedBlocks.tokens_of()."""
        self._claimed_tokens = claimed_tokens
        self.service, self._identity, self._statistics = service, identity, statistics
        self._patience = find_deadline + _PATIENCE_SECONDS
        self.jumps = self.overlaps = False  # vLLM, or extra passes, can compute beside a load
        self._waited_seconds = 0.0  # in this step
        self._waits_in_vain = 0
        self._last_waited_for: Lookup | None = None

    def current(self, state: RequestState, local_tokens: int = 0) -> Lookup:
        """The lookup for the request's load. Asks if there is none that still holds. An old answer
        serves while it is renewed, because a load that fails is safe."""
        own, limit = state.lookups, state.options.max_load_tokens
        tokens_max = state.request.num_tokens - 1
        if limit is not None:
            tokens_max = min(tokens_max, local_tokens + limit)
        if own.renewal is not None and own.renewal.answer is not None:
            self._replace(state, own.renewal)
        lookup = own.current
        if lookup is None or not self._holds(lookup, tokens_max, own.claimed_max):
            self.release(state)
            return self._replace(state, self._ask(state, tokens_max, loads=True))
        is_old = time.monotonic() - lookup.question.asked > FRESH_SECONDS
        if is_old and lookup.answer is not None and own.renewal is None:
            self.renew(state, lookup)
        return lookup

    def renew(self, state: RequestState, current: Lookup) -> Lookup:
        """For a request without a renewal. Returns the new lookup."""
        state.lookups.renewal = self._ask(state, current.question.tokens_max, loads=True)
        return state.lookups.renewal

    def ask_under(self, current: Lookup, hashes: Sequence[bytes]) -> Lookup:
        """Repeats the question with other hashes. End the new lookup with adopt() or drop()."""
        now = time.monotonic()
        return self.service.ask(replace(current.question, hashes=hashes, counted=False, asked=now))

    def adopt(self, state: RequestState, lookup: Lookup) -> None:
        """The request has got the hashes of this lookup."""
        self.release(state)
        self._replace(state, lookup)

    def drop(self, lookup: Lookup) -> None:
        lookup.is_cancelled = True
        self.service.release(lookup)

    def _holds(self, lookup: Lookup, tokens_max: int, claimed_max: int) -> bool:
        question = lookup.question
        is_same = question.weights_digest == self._identity.weights_digest
        is_same &= question.claimed_tokens <= claimed_max
        return is_same and question.tokens_max == tokens_max and not lookup.is_released

    def _replace(self, state: RequestState, lookup: Lookup) -> Lookup:
        own = state.lookups
        if own.current is not None:
            self.service.release(own.current)
            own.place = (own.current.answer or Answer()).place or own.place
        own.current, own.renewal = lookup, None
        return lookup

    def _ask(self, state: RequestState, tokens_max: int, *, loads: bool) -> Lookup:
        request, own, prefill = state.request, state.lookups, state.remote_prefill
        hashes, digest = list(state.hashes.content.all()), self._identity.weights_digest
        if partial := prefill and prefill.partial:
            hashes[partial.index :] = [partial.hash]
        may_jump = self.jumps and not (request.num_output_tokens or request.may_grow or prefill)
        question = Question(
            hashes, request.num_prompt_tokens, tokens_max, digest,
            functools.partial(state.salt, digest), state.options.retention,
            counted=not (own.first or prefill or state.foreign),  # a prefill engine has asked
            loads=loads,
            may_jump=loads and may_jump and state.load.may_jump,
            may_overlap=loads and self.overlaps and request.is_text,
            compares=prefill is None,  # a prefill would stall the other requests of decode
            partial_index=partial.index if partial and not partial.whole else None,
            claimed_tokens=min(self._claimed_tokens(state), own.claimed_max),
        )  # fmt: skip
        lookup = self.service.ask(question)
        if own.first is None:
            own.first = lookup
            self._statistics.add("lookups")
        return lookup

    def wait(self, lookup: Lookup, local_tokens: int, *, is_idle: bool) -> None:
        """Briefly, until the answer is there or cannot add to vLLM's own hit. Otherwise every
        request would start a step later than without a connector."""
        seconds = (_IDLE_WAIT_SECONDS if is_idle else _WAIT_SECONDS) - self._waited_seconds
        began, earlier = time.monotonic(), self._last_waited_for
        if earlier is not None and earlier.seconds is not None and earlier.seconds < _WAIT_SECONDS:
            self._waits_in_vain = 0
        self._last_waited_for = lookup
        if lookup is earlier or seconds <= 0 or self._waits_in_vain >= _WAITS_IN_VAIN_MAX:
            return
        has_come = self.service.wait(lambda: lookup.decides(local_tokens), seconds)
        self._waits_in_vain = 0 if has_come else self._waits_in_vain + 1
        self._waited_seconds += time.monotonic() - began

    def end_step(self) -> None:
        self._waited_seconds = 0.0

    def answer_of(self, state: RequestState, lookup: Lookup) -> Answer | None:
        """None: it is not there yet. Counts a failure, also that of the lookup thread."""
        answer = lookup.answer
        if answer is None and time.monotonic() - lookup.question.asked > self._patience:
            answer = Answer(failed=True)
        if answer is not None and answer.failed and state.lookups.failure_counted is not lookup:
            state.lookups.failure_counted = lookup
            self._statistics.add("lookups_failed")
        return answer

    def ask_for_saves(self, state: RequestState, *, anew: bool = False) -> None:
        """Saves need the prompt's place, and leave out what is stored."""
        lookup, digest = state.lookups.current, self._identity.weights_digest
        is_useless = lookup is None or lookup.question.weights_digest != digest
        if lookup is not None and not is_useless:  # a prompt without a whole block gets no place
            answer = lookup.answer
            lacks_place = answer is not None and not (answer.place or answer.failed)
            is_useless = (lacks_place or not lookup.question.hashes) and state.lookups.place is None
        if anew or is_useless:
            self.release(state)
            self._replace(state, self._ask(state, state.request.num_tokens - 1, loads=False))
            self.release(state)

    def answer_for_saves(self, state: RequestState) -> tuple[Answer, Question] | None:
        """After ask_for_saves(): the answer with its question. None: not there yet."""
        lookup = state.lookups.current
        assert lookup is not None
        answer = self.answer_of(state, lookup)
        return None if answer is None else (answer, lookup.question)

    def release(self, state: RequestState) -> None:
        """No load follows from the request's lookups. The answer still serves its saves."""
        own = state.lookups
        if own.renewal is not None:
            own.renewal.is_cancelled = True
        for lookup in filter(None, (own.current, own.renewal)):
            self.service.release(lookup)
        own.renewal = None

    def remove(self, state: RequestState) -> None:
        self.release(state)
        if state.lookups.current is not None and not state.saves.has_saves:
            state.lookups.current.is_cancelled = True
