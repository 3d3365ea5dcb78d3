"""SGLang's queue of waiting requests, and the memory that it can give them.

SGLang's load mode "prefetch" would look a request up and load its hit when it arrives. This module
lets the linker choose those moments. All ranks see the same queue, tree and memory.
"""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable
from typing import Any, Protocol

from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import identity, needs
from terrace.engines.sglang.internals.memory import Memory, room_of
from terrace.engines.sglang.internals.scheduler import find_scheduler

Request = Any  # SGLang's Req


class Gate(Protocol):
    """SGLang's scheduler calls it on its own thread."""

    def before_step(self, poll: Callable[[], None]) -> None:
        """It must call poll(), in which SGLang adds the ended loads to its tree."""

    def may_admit(self, request_id: str) -> bool:
        """False: SGLang skips the request in this step."""

    def before_flush(self, poll: Callable[[], None]) -> None:
        """SGLang would refuse a flush only because of the loads in flight."""


class Queue:
    """Only for the scheduler's thread."""

    def __init__(self, cache: Any) -> None:
        """Call it while SGLang attaches the linker to `cache`, its tree. Raises Refusal."""
        from sglang.srt.environ import envs

        self._scheduler = find_scheduler("tp_worker", "process_batch_result")
        if missing := needs.missing_for_queue(tree=cache, scheduler=self._scheduler):
            raise Refusal(missing)
        if identity.all_options().get("disaggregation_mode") != "null":
            raise Refusal("with separate prefill and decode, SGLang has further queues")
        self._cache = cache
        self._only_matching = _only_matching()
        self._answer_tokens_max: int = envs.SGLANG_CLIP_MAX_NEW_TOKENS_ESTIMATION.get()
        self._replaced: list[tuple[Any, str]] = []

    def open(self, gate: Gate) -> None:
        """Replaces four methods until close()."""
        scheduler = self._scheduler
        poll = self._cache.check_hicache_events
        process = scheduler._process_input_request

        def process_and_settle(message: object) -> None:
            process(message)
            is_loading = self._cache.linker is not None and self._cache.linker.prefetches
            if is_loading and self._may_flush():
                gate.before_flush(poll)

        self._replace(self._cache, "check_hicache_events", lambda: gate.before_step(poll))
        self._replace(self._cache, "check_prefetch_progress", lambda its: gate.may_admit(its.rid))
        self._replace(scheduler, "_prefetch_kvcache", lambda *_: None)
        self._replace(scheduler, "_process_input_request", process_and_settle)

    def close(self) -> None:
        for owner, name in self._replaced:
            delattr(owner, name)
        self._replaced.clear()

    def _replace(self, owner: Any, name: str, method: Callable[..., Any]) -> None:
        setattr(owner, name, method)
        self._replaced.append((owner, name))

    def _may_flush(self) -> bool:
        scheduler = self._scheduler
        return bool(scheduler.pause_state.paused or not (scheduler.waiting_queue or self.running()))

    # The requests.

    def waiting(self) -> list[Request]:
        """In the order of SGLang's last step. New requests are at the end."""
        return list(self._scheduler.waiting_queue)

    def running(self) -> list[Request]:
        """Those that have memory, also during their prefill."""
        lists = self._scheduler.request_lists().values()
        return [each for its in lists for each in its if each.kv.holds_kv and not each.finished()]

    def memory_holders(self) -> tuple[int, ...]:
        """The numbers of decoding requests, steps, saves and loads. Cheap enough for each step."""
        scheduler = self._scheduler
        linker = self._cache.linker
        holders = scheduler.running_batch.reqs, scheduler.inflight_steps
        return tuple(map(len, (*holders, linker.pending_publications, linker.prefetches)))

    def step_tokens(self) -> int:
        """The most tokens of prompts that a step computes."""
        chunk = self._scheduler.chunked_prefill_size
        return int(chunk or self._scheduler.max_prefill_tokens)

    def close_batch(self) -> None:
        """SGLang then skips its admission, as it does when a request lacks memory."""
        if not self._scheduler.enable_priority_preemption:  # it would preempt a request instead
            self._scheduler.running_batch.batch_is_full = True

    def reopen_batch(self) -> None:
        """Also if SGLang has closed it, because a load may have held the memory that it lacked."""
        self._scheduler.running_batch.batch_is_full = False

    # Their prefixes.

    def match(self, request: Request) -> int | None:
        """The pages that the device has. None: SGLang loads nothing for this request."""
        from sglang.srt.session.streaming_session import is_virtual_node

        if self._cache.disable or request.positional_embed_overrides is not None:
            return None
        # A session that evicts from its attention never uses the tree. Since 1.0.2.
        if getattr(request, "eviction_request", None) is not None:
            return None
        # A match would lend it its session's KV, and SGLang refuses a flush while it has that.
        if self._cache.session.will_lend_record(request):
            return None
        request.init_next_round_input(self._cache, **self._only_matching)
        if is_virtual_node(request.last_node):
            return None
        return int(request.prefix_len // self._cache.page_size)

    def loadable_pages(self, request: Request) -> int:
        """After match(): the most pages that its prefix can have."""
        from sglang.srt.mem_cache.common import storage_prefetch_end

        limit = request._compute_max_prefix_len(len(request.full_untruncated_fill_ids))
        tokens = storage_prefetch_end(self._cache, request, limit)  # some windows are computed anew
        is_eagle = self._cache.tree_core.is_eagle  # its keys are pairs of tokens
        return int(max(0, tokens - is_eagle) // self._cache.page_size)

    def lock_prefix(self, request: Request) -> Callable[[], None]:
        """After match(). SGLang keeps the prefix until the returned function is called."""
        return functools.partial(self._cache.unlock, self._cache.lock(request.last_node))

    def begin_load(self, request: Request) -> None:
        """SGLang calls the linker's lookup() and prefetch(). It enters collectives."""
        self._cache.linker.prefetch(request)

    def loads_in_flight(self) -> int:
        """Also those of aborted requests."""
        return len(self._cache.linker.prefetches)

    def saves_in_flight(self) -> int:
        """The first saves that lock pages on some rank."""
        return len(self._cache.linker.pending_publications)

    def load_end(self, request: Request) -> int | None:
        """The pages of the prefix that its load brings. None: it has no load in flight."""
        load = self._cache.linker.prefetches.get(request.cache_request_handle)
        return None if load is None else len(load.key) // self._cache.page_size

    # Their memory.

    def room(self) -> Memory:
        """What is free, or what SGLang can evict."""
        room = room_of(self._scheduler.pool_stats_observer.get_pool_stats())
        return room._replace(requests=self._scheduler.get_max_running_requests())

    def reserve(self, running: list[Request]) -> Memory:
        """What these requests will still take, by SGLang's estimate of their answers."""
        page = self._cache.page_size
        prompts = sum(max(0, each.seqlen - each.kv.kv_allocated_len) for each in running)
        answers = self._share_of_answers() * sum(map(self._answer_tokens, running))
        count = len(running)
        window_tokens = min(prompts, self.step_tokens()) + count * page
        return Memory(prompts + answers, window_tokens, states=count, requests=count)

    def need(self, request: Request, cached_pages: int) -> Memory:
        """What a waiting request takes beside a prefix of so many pages."""
        page = self._cache.page_size
        tokens = request.seqlen - cached_pages * page
        window = min(tokens, self.window_tokens()) + page
        return Memory(tokens + self._answer_tokens(request) + page, window, states=1, requests=1)

    def need_of_load(self, pages: int) -> Memory:
        tokens = pages * self._cache.page_size
        return Memory(tokens, min(tokens, self.window_tokens() + self._cache.page_size), states=1)

    def window_tokens(self) -> int:
        """Of the longest window."""
        windows = (self._cache.components[slot] for slot in self._cache.window_slots())
        return max((each.sliding_window_size for each in windows), default=0)

    def _answer_tokens(self, request: Request) -> int:
        left = request.sampling_params.max_new_tokens - len(request.output_ids)
        return int(min(max(left, 0), self._answer_tokens_max))

    def _share_of_answers(self) -> float:
        """How much of their remaining tokens SGLang expects the running requests to generate."""
        if hasattr(self._scheduler, "decode_token_estimator"):  # since 1.0.2
            return float(self._scheduler.decode_token_estimator.new_token_ratio)
        return float(self._scheduler.new_token_ratio_tracker.current)


def _only_matching() -> dict[str, Any]:
    """The arguments with which a match of a prefix copies no state for the request."""
    from sglang.srt.managers.req import Req

    if "cow_mamba" in inspect.signature(Req.init_next_round_input).parameters:  # before 1.0.2
        return {"cow_mamba": False}
    from sglang.srt.mem_cache.prefill_match import PrefixMatchMode

    return {"match_mode": PrefixMatchMode.PROBE}
