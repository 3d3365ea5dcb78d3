"""Waiting requests whose hits are on a disk: their nodes prefetch the hits to DRAM.

A load from a slow disk would hold GPU blocks for long, and computing the hit would take the GPU
from the other requests. So on a busy engine, such a request waits for its prefetch without blocks.
All methods run on the scheduler's thread.
"""

from __future__ import annotations

import time
from dataclasses import dataclass

from terrace.engines.core.load_rule import OtherRequests, prefetch_wait_seconds
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.lookup import FRESH_SECONDS, Answer, Disk, Lookup
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_state import Offer, RequestState

_WAITING_MAX = 32  # their leases hold the nodes' memory, and vLLM visits each one in each step
# Of one disk. One runs while the other's answer is renewed. More would all end late.
# One that has ended counts until vLLM asks about its request, so they do not fill the DRAM.
_PREFETCHES_MAX = 2


@dataclass(eq=False)
class _Wait:
    state: RequestState
    disk: Disk
    began: float
    compute_seconds: float  # of the tokens that were on the disk then
    seconds_max: float = 0
    local_tokens: int = 0  # of vLLM's own cache, when it last asked
    blocks: int = 0  # that are still on the disk
    renewal: Lookup | None = None  # it shows what the last prefetch has brought
    blocks_before_renewal: int = 0  # on the disk, of the whole hit
    may_lack_dram: bool = False  # during the last prefetch, which then proves no stall
    has_stalled: bool = False

    def shows_slow_disk(self, now: float) -> bool:
        """Prefetches give the disk's estimate no samples."""
        return self.blocks > 0 and now - self.began > max(self.compute_seconds, FRESH_SECONDS)

    def is_over(self, now: float) -> bool:
        return self.has_stalled or now > self.began + self.seconds_max


class DiskHits:
    def __init__(self, lookups: RequestLookups, statistics: Statistics) -> None:
        self._lookups = lookups
        self._statistics = statistics
        self._waits: dict[str, _Wait] = {}  # by request, also those that have ended
        self.waiting: set[str] = set()  # requests

    def wants_prefetch(self, lookup: Lookup) -> bool:
        """For a request that waits anyway. It leaves a slow disk to those that wait for that."""
        answer = lookup.answer
        if answer is None or lookup.is_prefetched or not answer.disk_blocks(0):
            return False
        return not self._waits_for(answer.disk)

    def prefetch(self, lookup: Lookup, local_tokens: int) -> None:
        """For a lookup with an answer. `local_tokens`: of vLLM's own cache."""
        answer = lookup.answer
        assert answer is not None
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
        self.waiting.discard(name)
        # vLLM keeps the blocks of an earlier load reserved, and a begun answer must go on.
        has_begun = state.load.had_turn or state.request.num_output_tokens
        if has_begun or lookup is None or lookup.answer is not answer:
            return False
        blocks = answer.disk_blocks(offer.begin)
        may_wait = blocks > 0 and len(self.waiting) < _WAITING_MAX
        wait = self._waits.get(name)
        if wait is None and may_wait:
            wait = self._begin_wait(state, offer, others)
        if wait is None:
            return False
        wait.blocks = blocks
        wait.local_tokens = offer.begin
        seconds = prefetch_wait_seconds(_memory_seconds(offer), wait.compute_seconds, others)
        wait.seconds_max = max(wait.seconds_max, seconds)
        if not (may_wait and seconds) or wait.is_over(time.monotonic()):
            return False
        self.waiting.add(name)
        return True

    def advance(self) -> None:
        """Call it in each step. vLLM asks about no request while its batch or its cache is full."""
        now = time.monotonic()
        # A prefetched hit holds DRAM until its load has ended.
        with_hits = {wait.disk for wait in self._waits.values() if not wait.blocks}
        for name in sorted(self.waiting):
            wait = self._waits[name]
            lookup = self._lookups.current(wait.state, wait.local_tokens)
            answer = lookup.answer
            if answer is not None:
                wait.blocks = answer.disk_blocks(wait.local_tokens)
                if not wait.blocks:
                    with_hits.add(wait.disk)
                wait.may_lack_dram |= wait.disk in with_hits
                if lookup is wait.renewal:
                    self._check_progress(wait, answer)
                    wait.may_lack_dram = wait.disk in with_hits
            if wait.is_over(now):
                self.waiting.remove(name)
            elif answer is not None and wait.blocks:
                self._follow_prefetch(wait, lookup, answer)

    def remove(self, request_id: str) -> None:
        self._waits.pop(request_id, None)
        self.waiting.discard(request_id)

    def _waits_for(self, disk: Disk) -> list[_Wait]:
        return [wait for name in self.waiting if (wait := self._waits[name]).disk == disk]

    def _begin_wait(self, state: RequestState, offer: Offer, others: OtherRequests) -> _Wait | None:
        """None: the disk is fast, or too slow even for the longest wait."""
        now = time.monotonic()
        answer = offer.answer
        blocks = answer.disk_blocks(offer.begin)
        _, block_seconds = answer.choice.block_seconds
        disk_seconds = blocks * block_seconds
        compute_seconds = blocks * answer.block_tokens * answer.choice.token_seconds
        is_slow = (
            disk_seconds > compute_seconds
            or offer.end < answer.hit_tokens
            or any(each.shows_slow_disk(now) for each in self._waits_for(answer.disk))
        )
        seconds_max = prefetch_wait_seconds(_memory_seconds(offer), compute_seconds, others)
        if not is_slow or disk_seconds >= seconds_max:
            return None
        self._statistics.add("prefetch_waits")
        wait = _Wait(state, answer.disk, now, compute_seconds)
        self._waits[state.request.request_id] = wait
        return wait

    def _check_progress(self, wait: _Wait, renewed: Answer) -> None:
        wait.renewal = None
        if renewed.disk_blocks(0) >= wait.blocks_before_renewal and not wait.may_lack_dram:
            for each in self._waits_for(wait.disk):
                each.has_stalled = True

    def _follow_prefetch(self, wait: _Wait, lookup: Lookup, answer: Answer) -> None:
        """The smallest hits of a disk go first. After a prefetch, a new answer shows the rest."""
        if lookup.prefetch_end is None:
            rank = wait.blocks, wait.began
            ahead = sum((each.blocks, each.began) < rank for each in self._waits_for(wait.disk))
            if ahead < _PREFETCHES_MAX:
                self.prefetch(lookup, wait.local_tokens)
        elif lookup.prefetch_end.is_set() and wait.state.lookups.renewal is None:
            wait.blocks_before_renewal = answer.disk_blocks(0)
            wait.renewal = self._lookups.renew(wait.state, lookup)


def _memory_seconds(offer: Offer) -> float:
    """To load the blocks that are on a disk, once they are in DRAM."""
    block_seconds, _ = offer.answer.choice.block_seconds
    return offer.answer.disk_blocks(offer.begin) * block_seconds
