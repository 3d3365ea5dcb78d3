"""What the linker must know of SGLang's scheduler: its steps and its need for memory."""

from __future__ import annotations

from typing import Any

from terrace.engines.core.callers import calls_with, find_in_callers
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import needs
from terrace.engines.sglang.internals.memory import room_of

_INVALID_TOKEN = "NaN happened"  # SGLang's reason for a sampled token outside the vocabulary


def find_scheduler(*attributes: str) -> Any:
    """The caller that has these attributes, while SGLang attaches the linker. Raises Refusal."""
    scheduler = find_in_callers("self", *attributes)
    if scheduler is None:
        raise Refusal("the linker cannot find SGLang's scheduler")
    return scheduler


class SchedulerView:
    """Only reads. Only for the scheduler's thread."""

    def __init__(self) -> None:
        """Call it while SGLang attaches the linker. Raises Refusal."""
        self._scheduler = find_scheduler("forward_ct")
        if missing := needs.missing_for_saves():
            raise Refusal(missing)

    def step_of_insert(self) -> int:
        """The last step that has written the pages which SGLang is inserting into its tree."""
        for batch, _ in calls_with("batch", "result"):
            if batch.forward_iter is not None:
                return int(batch.forward_iter)
        # SGLang inserts a chunk of a prompt before it has the result of that chunk's step.
        return int(self._scheduler.forward_ct)

    def last_step(self) -> int:
        """That SGLang has launched."""
        return int(self._scheduler.forward_ct)

    def prefill_chunks(self) -> list[range]:
        """The positions in its prompts that the last step computes. Call it before SGLang plans
        the next one."""
        batch = self._scheduler.last_batch
        if batch is None or not (batch.forward_mode.is_extend() and batch.extend_lens):
            return []
        chunks = zip(batch.prefix_lens, batch.extend_lens, strict=True)
        return [range(begin, begin + tokens) for begin, tokens in chunks if tokens > 1]

    def last_accepted_step(self) -> int:
        """SGLang has processed the results up to this step. Call it only between two results."""
        for step in self._scheduler.inflight_steps:
            return int(step.batch.forward_iter) - 1
        return int(self._scheduler.forward_ct)

    def has_requests(self) -> bool:
        return any(self._scheduler.request_lists().values())

    def admission_lacks_room(self) -> bool:
        scheduler = self._scheduler
        chunked = scheduler.chunked_req
        if chunked is not None and chunked.extend_end <= chunked.prefix_len:
            return True  # the last step had no room for its next chunk
        if not scheduler.waiting_queue:
            return False
        return bool(scheduler.prefill_admission_no_token or scheduler.running_batch.batch_is_full)

    def decode_lacks_room(self) -> bool:
        """Whether SGLang would retract or abort a running request in its next decode step."""
        scheduler = self._scheduler
        needed = _tokens_for_decode(scheduler.running_batch)
        if scheduler.last_batch is not scheduler.running_batch:
            needed += _tokens_for_decode(scheduler.last_batch)
        if not needed:
            return False
        room = room_of(scheduler.pool_stats_observer.get_pool_stats())
        return min(room.tokens, room.window_tokens) < needed


def has_rejected_output(request: Any) -> bool:
    """Whether SGLang has ended the request for an invalid token. It caches the KV all the same."""
    reason = None if request is None else request.finished_reason
    return getattr(reason, "matched", None) == _INVALID_TOKEN


def has_left_prefill(request: Any, answered: int) -> bool:
    """Whether SGLang has accepted its whole prompt, or has ended or retracted it. `answered`: the
    tokens of its answer when it left the queue."""
    return len(request.output_ids) > answered or request.finished() or not request.kv.holds_kv


def _tokens_for_decode(batch: Any) -> int:
    if batch is None:
        return 0
    rows = [row for row, request in enumerate(batch.reqs) if not request.finished()]
    return int(batch.new_tokens_required_next_decode(rows)) if rows else 0
