"""Returns a request to SGLang's queue if its load by layer has failed.

SGLang learns of the failure after the forward pass, and would answer with the status 503. It can
also retract a request, as it does when its memory is full. The request then begins again.
"""

from __future__ import annotations

import copy
from typing import Any

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import identity, needs
from terrace.engines.sglang.internals.scheduler import find_scheduler

# With these fields, a request has state that a retraction may not take back.
_FIELDS = ("session", "beam_group", "grammar", "input_embeds")


class Retraction:
    """Only for the scheduler's thread. All ranks decide alike."""

    def __init__(self, cache: Any) -> None:
        """Call it while SGLang attaches the linker to `cache`, its tree. Raises Refusal."""
        self._scheduler = find_scheduler("tp_worker", "process_batch_result")
        if missing := needs.missing_for_retraction(tree=cache, scheduler=self._scheduler):
            raise Refusal(missing)
        options = identity.all_options()
        others = ["speculative_algorithm"] * bool(options.get("speculative_algorithm"))
        others += ["disaggregation_mode"] * (options.get("disaggregation_mode") != "null")
        others += ["is_embedding"] * (not self._scheduler.is_generation)
        if others:
            raise Refusal(f"with {others[0]}, a failed load would end its request")
        self._cache = cache
        cache.mark_failed_linker_loads = self._retract

    def covers_current_request(self) -> bool:
        """Call it while SGLang queues a load."""
        return self._covers(find_in_callers("req", "rid"))

    def close(self) -> None:
        vars(self._cache).pop("mark_failed_linker_loads", None)

    def _covers(self, request: Any) -> bool:
        if request is None or getattr(self._scheduler, "uocr_runtime", None) is not None:
            return False
        return all(getattr(request, name) is None for name in _FIELDS)

    def _retract(self, rows: list[Any], failed_ids: list[str]) -> list[Any]:
        """`rows`: the batch's own list. Returns the requests that SGLang must end: none, because
        those that are not covered had all their KV before the forward pass."""
        if not failed_ids:
            return []
        from sglang.srt.managers.scheduler_components.request_list import move

        failed = [(i, r) for i, r in enumerate(rows) if r.rid in failed_ids and self._covers(r)]
        for row, request in failed:
            # SGLang may admit the request again before it reads the result of this batch.
            rows[row] = _ended_copy(request)
            is_first_attempt = not request.retracted_stain
            self._scheduler.request_retirer.retract(
                request, evict_for_req_count=0, offload_kv=False
            )
            if is_first_attempt:  # the answer must not report the lost tokens as cached
                request.retracted_stain = request._cache_breakdown_computed = False
                request.cached_tokens = request.host_loaded_length = 0
        move([request for _, request in failed], self._scheduler.waiting_queue, at=0)
        return []


def _ended_copy(request: Any) -> Any:
    """SGLang skips a row whose request has ended and sent its answer."""
    from sglang.srt.managers.req_types import FINISH_ABORT

    ended = copy.copy(request)
    ended.kv = type(request.kv)()
    ended.owner_list, ended.finished_reason, ended.finished_output = None, FINISH_ABORT(), True
    return ended
