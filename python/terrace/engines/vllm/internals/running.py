"""Steers vLLM's running prefills. vLLM has no hooks for this, so RunningPrefills wraps four
methods of its scheduler. All calls run on the scheduler's thread."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator, Mapping
from typing import Any, Protocol

from terrace.engines.vllm.internals import interface


class Steering(Protocol):
    watched: dict[str, Any]  # by the requests for which limit() is called
    loads: dict[str, Any]  # by name. The workers report them like requests; vLLM must not see that

    def before_step(self) -> None: ...
    def after_step(self) -> None: ...
    def end_loads(self, names: set[str]) -> None: ...

    def limit(self, request_id: str, computed: int) -> int:
        """The request computes up to this token in the step that vLLM is planning."""


class RunningPrefills:
    def __init__(self, scheduler: Any, manager: Any) -> None:
        self._scheduler, self._manager = scheduler, manager
        self._resuming: dict[Any, set[Any]] = {}  # in this step, each with the requests behind it

    def refusal(self) -> str:
        """Why a request could not resume from vLLM's own cache. After vLLM's start."""
        scheduler, config = self._scheduler, self._scheduler.scheduler_config
        reasons = {
            "prefix caching is off": not self._manager.enable_caching,
            "chunked prefill is off": not config.enable_chunked_prefill,
            "vLLM aligns the chunks of prefill": scheduler.prefill_chunk_alignment > 1,
            "vLLM returns auxiliary outputs": scheduler.aux_output_connector is not None,
            "vLLM verifies the checksums of KV": scheduler.kv_checksum is not None,
            # Its recovery would not evict the blocks that a request was computing when it jumped.
            "vLLM has fault tolerance": scheduler.parallel_config.enable_fault_tolerance,
        }
        return next((why for why, holds in reasons.items() if holds), "")

    def steer(self, steering: Steering) -> None:
        """From the next step on."""
        theirs = self._scheduler
        schedule, update = theirs.schedule, theirs.update_from_output
        clip, plan_media = theirs._clip_prefill_chunk_end, theirs._plan_encoder_inputs

        def our_schedule(*given: Any, **named: Any) -> Any:
            steering.before_step()
            # vLLM serves this queue first, also before higher priorities and during a pause.
            for request in reversed(self._resuming):
                theirs.waiting.remove_request(request)
                theirs.kv_holding_waiting.prepend_request(request)
            output = schedule(*given, **named)
            self._restore_places()
            steering.after_step()
            output.has_pending_kv_transfers |= bool(steering.loads)  # so that the workers poll
            return output

        def limited(request: Any, computed: int, new: int) -> int:
            if self._resuming and request.is_prefill_chunk and self._is_behind(request):
                return 0  # it would take the budget of the request that resumes
            if request.request_id not in steering.watched:
                return new
            return max(0, min(new, steering.limit(request.request_id, computed) - computed))

        def with_limit(call: Any) -> Any:
            return lambda request, computed, new, *more, **named: call(
                request, computed, limited(request, computed, new), *more, **named
            )

        def our_update(step: Any, output: Any, *more: Any, **named: Any) -> Any:
            if steering.loads and (ended := interface.ended_loads(output)):
                ended -= (own := ended.intersection(steering.loads))
                steering.end_loads(own)
            return update(step, output, *more, **named)

        theirs.schedule, theirs.update_from_output = our_schedule, our_update
        theirs._clip_prefill_chunk_end = with_limit(clip)
        theirs._plan_encoder_inputs = with_limit(plan_media)  # or it would encode the back's media

    def _is_behind(self, request: Any) -> bool:
        return request not in self._resuming and any(request in b for b in self._resuming.values())

    def has_rivals(self, request: Any) -> bool:
        """Whether other running prefills would take the tokens that this one leaves."""
        return any(each.is_prefill_chunk for each in self._scheduler.running if each is not request)

    def ahead_of(self, request: Any) -> Iterator[Any]:
        """The running requests that get their tokens before this one."""
        return itertools.takewhile(lambda other: other is not request, self._scheduler.running)

    def resume_from_cache(self, request: Any, front: int, tokens: Mapping[str, int]) -> None:
        """In before_step(): preempts the request, which then resumes behind its hit in the same
        step. Users see no preemption, and a hit of so many further `tokens`, by tier. `front`:
        the token at which its front began."""
        scheduler, running, count = self._scheduler, self._scheduler.running, sum(tokens.values())
        self._resuming[request] = set(running[running.index(request) + 1 :])
        running.remove(request)
        counts, scheduler.collect_stats = scheduler.collect_stats, False
        scheduler._preempt_request(request, time.monotonic(), drop_stale_output=True)
        scheduler.collect_stats = counts
        if (own := request.prefill_stats) is not None:
            local = min(own.num_local_cached_tokens, front)
            loaded = min(own.num_external_cached_tokens, front - local)  # a load may have failed
            own.set(request.num_prompt_tokens, local, loaded + count)
        if (hits := scheduler.connector_prefix_cache_stats) is not None:
            hits.record(0, count, False, interface.hit_sources(tokens))

    def _restore_places(self) -> None:
        scheduler, running = self._scheduler, self._scheduler.running
        for request, behind in self._resuming.items():
            if request in running:
                request.num_preemptions -= 1
                running.remove(request)
                places = (i for i, other in enumerate(running) if other in behind)
                running.insert(next(places, len(running)), request)
            elif request in list(scheduler.kv_holding_waiting):
                # It has no blocks, so it must not stop those that have some.
                scheduler.kv_holding_waiting.remove_request(request)
                scheduler.waiting.prepend_request(request)
        self._resuming.clear()
