"""Waiting requests whose hits are on a disk: their nodes prefetch the hits to DRAM.

A load from a slow disk would hold GPU blocks for long, and computing the hit would take the GPU
from the other requests. So on a busy engine, such a request waits for its prefetch without blocks.
All methods run on the scheduler's thread.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from terrace.engines.load_rule import OtherRequests, prefetch_wait_seconds
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.scheduler.lookup import Lookup
from terrace.engines.vllm_connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm_connector.scheduler.request_state import Offer, RequestState

_WAITING_MAX = 32  # their leases hold the nodes' memory, and vLLM visits each one in each step


@dataclass
class _Wait:
    began: float
    compute_seconds: float  # of the tokens that were on a disk then
    renewal: Lookup | None = None  # it shows what the last prefetch has brought
    disk_blocks: int = 0  # before that prefetch
    has_stalled: bool = False


class DiskHits:
    def __init__(self, lookups: RequestLookups, statistics: Statistics) -> None:
        self._lookups = lookups
        self._statistics = statistics
        self._waits: dict[str, _Wait] = {}  # by request, also those that have ended
        self.waiting: dict[str, int] = {}  # the node, by request

    def prefetch(self, lookup: Lookup, local_tokens: int) -> None:
        """Once for a lookup with an answer. `local_tokens`: of vLLM's own cache."""
        answer = lookup.answer
        if answer is None or lookup.is_prefetched:
            return
        lookup.is_prefetched = True
        if blocks := answer.disk_blocks(local_tokens):
            self._statistics.add("blocks_prefetched", blocks)
            service = self._lookups.service
            lookup.prefetch_end = service.prefetch(lookup.question, answer, local_tokens)

    def waits(self, state: RequestState, offer: Offer, others: OtherRequests) -> bool:
        """Whether the request should wait for its prefetch, instead of taking this offer."""
        name = state.request.request_id
        lookup = state.lookups.current
        answer = offer.answer
        self.waiting.pop(name, None)
        # vLLM keeps the blocks of an earlier load reserved, and a begun answer must go on.
        has_begun = state.load.had_turn or state.request.num_output_tokens
        if has_begun or lookup is None or lookup.answer is not answer:
            return False
        blocks = answer.disk_blocks(offer.begin)
        if not blocks or len(self.waiting) >= _WAITING_MAX:
            return False
        memory_seconds, disk_seconds = (blocks * each for each in answer.choice.block_seconds)
        compute_seconds = blocks * answer.block_tokens * answer.choice.token_seconds
        # Prefetches do not show in the disk's estimate, but a waiting request does show a slow one.
        is_slow = disk_seconds > compute_seconds or answer.holder in self.waiting.values()
        if not (is_slow or offer.end < answer.hit_tokens or name in self._waits):
            return False
        now = time.monotonic()
        wait = self._waits.get(name) or _Wait(now, compute_seconds)
        wait.has_stalled |= lookup is wait.renewal and answer.disk_blocks(0) >= wait.disk_blocks
        limit = prefetch_wait_seconds(memory_seconds, disk_seconds, wait.compute_seconds, others)
        if wait.has_stalled or now >= wait.began + limit:
            return False
        self._statistics.add("prefetch_waits", name not in self._waits)
        self._waits[name] = wait
        self.waiting[name] = answer.holder
        self.prefetch(lookup, offer.begin)
        has_ended = lookup.prefetch_end is not None and lookup.prefetch_end.is_set()
        if has_ended and state.lookups.renewal is None:
            wait.disk_blocks = answer.disk_blocks(0)
            wait.renewal = self._lookups.renew(state, lookup)
        return True

    def remove(self, request_id: str) -> None:
        self._waits.pop(request_id, None)
        self.waiting.pop(request_id, None)
