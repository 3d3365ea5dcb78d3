"""vLLM's waiting requests, and their admission. All calls run on the scheduler's thread."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

_QUEUES = ("waiting", "async_kv_waiting", "skipped_waiting")  # the first is in every release


class WaitingQueue:
    """vLLM passes over a request for which a connector has no answer, and gives its place and its
    blocks to later requests. vLLM stops only at a request that gets no blocks. So close() makes the
    allocator refuse the later ones, for the rest of one step."""

    def __init__(self, scheduler: Any, manager: Any, *, keeps_order: bool) -> None:
        """`scheduler` may be under construction. None: it was not found, so nothing loads.
        Without `keeps_order` the allocator stays vLLM's, and the queue never closes."""
        self._keeps_order = keeps_order
        self._scheduler, self._manager = scheduler, manager
        self.is_closed = False
        self._spared: dict[str, int] = {}  # blocks, by request
        self._further: dict[str, int] = {}  # slots, by request
        self._allocate: Any = None  # vLLM's own function, while this one stands in for it

    def queues(self) -> list[Collection[Any]]:
        """Those that are not empty. Each has vLLM's requests in the order of their admission."""
        return (
            list(filter(None, map(vars(self._scheduler).get, _QUEUES))) if self._scheduler else []
        )

    def length(self) -> int:
        return sum(map(len, self.queues()))

    def running(self) -> int:
        return len(getattr(self._scheduler, "running", ()))

    def free_places(self) -> int:
        """In the batch. A request that waits for a load takes none."""
        scheduler = self._scheduler
        places = getattr(scheduler, "max_num_active_reqs", scheduler.max_num_running_reqs)
        paused = getattr(scheduler, "num_waiting_for_streaming_input", 0)
        return int(places - len(scheduler.running) - paused)

    def loads_beyond_places(self) -> int:
        """So many loads may begin while the batch is full, if the user has asked vLLM for that."""
        return getattr(self._scheduler.scheduler_config, "max_num_inflight_kv_loads", 0) or 0

    def cached_tokens(self, vllm_request: Any) -> int:
        """That vLLM's own cache has now. 0 also if this release cannot say."""
        count = getattr(self._manager, "get_num_cached_tokens", None)
        return 0 if count is None else int(count(vllm_request))

    def close(self) -> None:
        """Until end_step(), vLLM admits only requests that have blocks already."""
        if self._keeps_order:
            self.is_closed = True
            self._stand_in()

    def spare_blocks(self, request_id: str, blocks: int) -> None:
        """In this step, the request's load begins only if so many further blocks stay free."""
        if self._keeps_order:
            self._spared[request_id] = blocks
            self._stand_in()

    def add_slots(self, request_id: str, tokens: int) -> None:
        """In this step, the request's load gets blocks for so many further tokens, as far as the
        model's length allows. They stay with the request."""
        if self._keeps_order:
            self._further[request_id] = tokens
            self._stand_in()

    def end_step(self) -> None:
        if self._allocate is not None:
            self._manager.allocate_slots, self._allocate = self._allocate, None
            self.is_closed, self._spared = False, {}
            self._further = {}

    def _stand_in(self) -> None:
        if self._allocate is None:
            self._allocate, self._manager.allocate_slots = self._manager.allocate_slots, self._admit

    def _admit(self, request: Any, *more: Any, **named: Any) -> Any:
        if self.is_closed and not request.num_computed_tokens:
            return None
        if "reserved_blocks" in named:
            named["reserved_blocks"] += self._spared.get(request.request_id, 0)
        if "num_lookahead_tokens" in named:
            named["num_lookahead_tokens"] += self._further.pop(request.request_id, 0)
        return self._allocate(request, *more, **named)

    def restart(self, vllm_request: Any) -> None:
        """A request that waits with the blocks of a load begins again. vLLM frees them once the
        load has ended, as after a failure."""
        if vllm_request.status.name == "WAITING_FOR_REMOTE_KVS":
            self._scheduler.failed_recving_kv_req_ids.add(vllm_request.request_id)
        elif not vllm_request.is_finished():
            self._manager.free(vllm_request)
        vllm_request.num_computed_tokens = 0
        if (recount := getattr(self._scheduler, "_refresh_queued_workload", None)) is not None:
            recount(vllm_request)
