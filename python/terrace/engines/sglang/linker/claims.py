"""Claims prompts if their node asks for it, and saves them again before SGLang evicts them.

SGLang uses evicted pages at once. So the linker evicts ahead of the demand, in SGLang's own order,
and saves each claimed leaf first. Every decision follows from what all ranks share, or from a
collective. docs/design/claims.md has the reasons.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from terrace.engines.core.claims.table import Claim, ClaimTable
from terrace.engines.core.guard import Guard
from terrace.engines.sglang.internals.evictions import Evictions, Leaf
from terrace.engines.sglang.internals.linker import Edge, Tree
from terrace.engines.sglang.internals.memory import Memory
from terrace.engines.sglang.internals.queue import Queue, Request
from terrace.engines.sglang.internals.scheduler import has_left_prefill
from terrace.engines.sglang.linker.groups import Group, RequestState
from terrace.engines.sglang.linker.metrics import counters
from terrace.engines.sglang.linker.saves import Saves
from terrace.engines.sglang.linker.second_saves import ClaimedRuns, SecondSaves

log = logging.getLogger("terrace")

_STOP_SECONDS = 10.0  # SGLang kills a scheduler 15 s after it has asked it to stop
_SPARE_STEPS = 3  # SGLang plans two at once, and a second save takes a third
_SPARE_STATES = 16
_SPARE_SHARE_MAX = 1 / 8  # of each kind of memory
_NODES_OF_A_LOAD_MAX = 16  # each costs a match of the prompt


@dataclass(eq=False)
class _Claim(Claim):
    state: RequestState
    key: Any  # of its prompt in SGLang's tree
    prompt_pages: int


@dataclass(eq=False)
class _Prefill:
    """Its claim grows with its first saves, so that the node never holds a long prompt in vain."""

    request: Request
    state: RequestState
    answered: int  # tokens, before it
    claimed_pages: int = 0


class Claims:
    """Only for the scheduler's thread."""

    def __init__(
        self, queue: Queue, tree: Tree, evictions: Evictions, groups: Sequence[Group], *,
        saves: Saves, second_saves: SecondSaves, guard: Guard, is_enabled: bool,
    ) -> None:  # fmt: skip
        self._is_enabled = is_enabled
        self._queue = queue
        self._tree = tree
        self._evictions = evictions
        self._run_pages = groups[0].run_pages
        self._has_checkpoints = len(groups) > 1
        self._saves = saves
        self._second_saves = second_saves
        self._guard = guard
        self._table = ClaimTable[_Claim]()
        self._prefills: list[_Prefill] = []
        self._is_watching = False

    def __bool__(self) -> bool:
        """Whether the linker must keep spare memory."""
        return bool(self._table or self._second_saves.open)

    @property
    def locks_pages(self) -> bool:
        return bool(self._second_saves.open)

    def run_hashes(self, hashes: Sequence[str]) -> list[bytes]:
        """Of the whole runs of these first pages. Empty if claims are off."""
        if not self._is_enabled:
            return []
        return [each.encode() for each in hashes[self._run_pages - 1 :: self._run_pages]]

    def claimed_pages(self, hashes: Sequence[str]) -> int:
        """Of these first pages, up to the last claimed run."""
        return self._table.runs_of(self.run_hashes(hashes)) * self._run_pages if self._table else 0

    def pages_left_out(self, edge: Edge, state: RequestState) -> int:
        """The first ones, which a first save does not store again. It does if the node has stopped
        asking for claims."""
        is_refused = state.counted and state.claim_stamp is None
        return 0 if is_refused or not self._table else self.claimed_pages(edge.hashes[: edge.first])

    # The begin of a claim.

    def agree(self, states: Sequence[RequestState]) -> None:
        """Their searches have ended. Only the first rank has asked for a claim. A collective."""
        if self._is_enabled and states:
            stamps = self._tree.of_first_rank([state.offered_stamp for state in states])
            for state, stamp in zip(states, stamps, strict=True):
                state.claim_stamp = stamp

    def follow(self, request: Request, state: RequestState) -> None:
        """The request has left the queue."""
        if self._may_claim(state):
            self._prefills.append(_Prefill(request, state, len(request.output_ids)))

    def advance(self, lacks_room: Callable[[], bool]) -> bool:
        """Call it once in each step. Returns whether a second save has ended. A collective.
        `lacks_room`: whether some request does."""
        saves = list(self._second_saves.open)
        prefills = list(self._prefills)
        if not (saves or prefills):
            return False
        own = [int(self._second_saves.has_ended(save, is_urgent=lacks_room())) for save in saves]
        for each in prefills:
            own += self._saves.accepted_pages(each.state), int(self._has_ended(each))
        agreed = iter(self._tree.least(own))
        for save in saves:
            if next(agreed):
                self._second_saves.release(save)
        for prefill in prefills:
            self._advance_prefill(prefill, next(agreed), has_ended=bool(next(agreed)))
        return len(self._second_saves.open) < len(saves)

    def _has_ended(self, prefill: _Prefill) -> bool:
        """With its saves on this rank. An error must not keep the rank from the collective."""
        with self._guard:
            is_over = has_left_prefill(prefill.request, prefill.answered)
            return is_over and self._saves.have_ended(prefill.state)
        return True

    def _advance_prefill(self, prefill: _Prefill, pages: int, *, has_ended: bool) -> None:
        """A put that lands after a claim ends it, so each claim repeats the one before."""
        if has_ended or pages > prefill.claimed_pages:
            prefill.claimed_pages = pages
            self._claim(prefill.request, prefill.state, pages)
        if has_ended:
            self._prefills.remove(prefill)
            counters().add("prompts_claimed", pages > 0)

    def claim_load(self, request: Request, state: RequestState, pages: range) -> None:
        """SGLang has just added these pages of the request to its tree."""
        if self._may_claim(state):
            self._claim(request, state, pages.stop)
            self._divide(request, pages)

    def _divide(self, request: Request, pages: range) -> None:
        """A load is one node, and SGLang evicts only whole nodes. The second save of a long one
        would outlast the spare memory. So it gets nodes of one step, as a computed prompt has."""
        if self._has_checkpoints:
            return
        step_pages = self._queue.step_tokens() / self._tree.page_tokens
        runs = math.ceil(max(step_pages, len(pages) / _NODES_OF_A_LOAD_MAX) / self._run_pages)
        size = runs * self._run_pages
        key = self._tree.key_of(request)
        for end in range((pages.start // size + 1) * size, pages.stop, size):
            self._evictions.split(key, end)

    def _claim(self, request: Request, state: RequestState, pages: int) -> None:
        """The whole runs of its first pages, as far as the tree has them."""
        key = self._tree.key_of(request)
        _, cached = self._tree.longest_path(key)
        hashes = state.run_hashes[: min(pages, cached) // self._run_pages]
        if not hashes:
            return
        if not self._is_watching:
            self._is_watching = True
            self._evictions.watch(self._note_eviction)
        prompt_pages = len(request.origin_input_ids) // self._tree.page_tokens
        claim = _Claim(state, key, prompt_pages, hashes=hashes, unsent=len(hashes))
        claim.stamp = state.claim_stamp
        self._table.add(claim)
        self._second_saves.tell_claim(hashes)

    def _may_claim(self, state: RequestState) -> bool:
        return self._is_enabled and state.claim_stamp is not None

    # The end of a claim.

    def has_room(self, needed: Memory) -> bool:
        """Whether SGLang can take this memory, and that for the next steps, without a loss."""
        return not self or self._evictions.free().covers(needed.plus(self._spare()))

    def make_room(self, needed: Memory) -> bool:
        """Frees this memory, and that for the next steps. False: it waits for second saves."""
        if not self:
            return True
        wanted = needed.plus(self._spare())
        while any(lacking := wanted.beyond(self._evictions.free().plus(self._being_saved()))):
            leaf = self._evictions.evict(lacking, self._needs_save)
            if leaf is None:
                break
            owners = self._owners(leaf, self._first_page_to_save(leaf, lacking))
            self._second_saves.begin(leaf.node, [self._end(*each) for each in owners.items()])
        return not self._second_saves.open or self.has_room(needed)

    def _spare(self) -> Memory:
        tokens = _SPARE_STEPS * self._queue.step_tokens()
        sizes = zip((tokens, tokens, _SPARE_STATES), self._evictions.capacity(), strict=False)
        return Memory(*(min(spare, _SPARE_SHARE_MAX * capacity) for spare, capacity in sizes))

    def _being_saved(self) -> Memory:
        saves = self._second_saves.open
        tokens = sum(each.pages for each in saves) * self._tree.page_tokens
        return Memory(tokens, len(saves) * self._queue.window_tokens(), states=len(saves))

    def _needs_save(self, leaf: Leaf) -> bool:
        """Without the leaf's window or state, SGLang cannot use the pages before it either."""
        return bool(self._owners(leaf, leaf.branch if self._has_checkpoints else leaf.first))

    def _first_page_to_save(self, leaf: Leaf, lacking: Memory) -> int:
        """The leaf's ancestors would follow it, and each further save would take a step."""
        if self._has_checkpoints:
            return 0
        lacking_pages = int(lacking.tokens) // self._tree.page_tokens
        return min(leaf.first, max(leaf.branch, leaf.end - lacking_pages))

    def _owners(self, leaf: Leaf, first_page: int) -> dict[_Claim, range]:
        """Of the runs that end between this page and the leaf's end, by their claims."""
        size = self._run_pages
        first = first_page // size
        first_end = (first + 1) * size - 1
        if not self._table or first_end >= leaf.end:
            return {}
        hashes = [each.encode() for each in self._evictions.last_hashes(leaf, first_end)[::size]]
        owners = self._table.owners(hashes).items()
        return {claim: range(max(first, claim.first), first + runs) for claim, runs in owners}

    def _end(self, claim: _Claim, runs: range) -> ClaimedRuns:
        """Takes the runs from the table. Those behind them lie on another branch, and stay."""
        ending = self._table.split(claim, runs.stop)
        self._table.shorten(ending, runs.start)
        ending.unsent = len(ending.hashes)
        return ClaimedRuns(runs, claim.state, claim.stamp, claim.prompt_pages)

    def _note_eviction(self, leaf: Leaf) -> None:
        with self._guard:
            for claim, runs in self._owners(leaf, leaf.first).items():
                self._end(claim, runs)
                self._second_saves.count_lost(len(runs) * self._run_pages)

    def release_pages(self) -> None:
        """Cancels the second saves. Blocks until the device reads for none."""
        self._second_saves.finish(deadline=0)

    def clear(self) -> None:
        """The claimed runs are lost, because SGLang empties its cache or has new weights."""
        self._prefills.clear()
        for claim in self._table:
            self._second_saves.count_lost((len(claim.hashes) - claim.first) * self._run_pages)
            self._table.remove(claim)

    def close(self) -> None:
        """Saves all claimed runs again, within a deadline. It enters no collective, because another
        rank may have ended."""
        deadline = time.monotonic() + _STOP_SECONDS
        for claim in self._table:
            self._second_saves.finish(deadline)
            if time.monotonic() >= deadline:
                break
            node, pages = self._tree.longest_path(claim.key)
            if runs := range(claim.first, min(len(claim.hashes), pages // self._run_pages)):
                self._second_saves.begin(node, [self._end(claim, runs)])
        self._second_saves.finish(deadline)
        if self._table:
            log.warning("Terrace: the linker stops before it has saved %d claims", len(self._table))
        self.clear()
        self._evictions.close()
