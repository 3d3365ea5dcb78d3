"""The prompts that the engine has claimed: vLLM's cache holds them, so a node may evict its copies.

Each run belongs to the newest claim that has it. So the next turn of a conversation takes the
prefix over, and leaves the earlier claim only what the two prompts do not share. All methods run on
the scheduler's thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace

from terrace.engines.vllm.connector.metadata import KeySalt
from terrace.engines.vllm.connector.scheduler.acceptance import AwaitedStep
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.save_rules import NewSave
from terrace.engines.vllm.internals.blocks import are_unchanged


@dataclass(eq=False)
class Claim:
    """The whole runs of one prompt, in all groups with full attention."""

    state: RequestState
    salt: KeySalt
    awaited: AwaitedStep  # that has completed the prompt
    hashes: list[bytes]  # of each run, until its second save has ended
    block_ids: list[tuple[int, ...]]  # of each run: of its last block in each group
    saves: list[tuple[NewSave, list[object]]]  # of each group, with marks_of() its blocks
    unsent: int  # its first runs, whose second save has not begun
    first: int = 0  # the runs that later claims have taken over
    stamp: int | None = None  # as in terrace.Result. None: no node is told of the claim

    @property
    def is_cached(self) -> bool:
        """Whether vLLM has evicted none of its blocks."""
        return all(are_unchanged(save.blocks, marks) for save, marks in self.saves)

    def parts(self, runs: range) -> list[tuple[NewSave, list[object]]]:
        """As `saves`, for these runs."""
        parts = []
        for save, marks in self.saves:
            objects = len(save.hashes) // len(self.block_ids)  # of a run
            part = save.part(runs.start * objects, runs.stop * objects)
            parts.append((part, marks[part.first : part.first + len(part.blocks)]))
        return parts


class ClaimTable:
    def __init__(self) -> None:
        self.run_tokens = 0  # set it before the first claim
        self._claims: dict[Claim, None] = {}
        self._by_hash: dict[bytes, Claim] = {}
        self._by_block: dict[int, tuple[Claim, int]] = {}  # with the number of the run

    def __iter__(self) -> Iterator[Claim]:
        """The oldest first. The table may change meanwhile."""
        return iter(list(self._claims))

    def __len__(self) -> int:
        return len(self._claims)

    def add(self, claim: Claim) -> None:
        for earlier in self._owners(claim.hashes):
            while self._shares_first_run(earlier, claim):
                self._give_up_first_run(earlier)
            if earlier.first == len(earlier.hashes):
                del self._claims[earlier]
        self._enter(claim)

    def _enter(self, claim: Claim) -> None:
        self._claims[claim] = None
        for run in range(claim.first, len(claim.hashes)):
            self._by_hash[claim.hashes[run]] = claim
            for block_id in claim.block_ids[run]:
                self._by_block[block_id] = claim, run

    @staticmethod
    def _shares_first_run(earlier: Claim, later: Claim) -> bool:
        run = earlier.first
        both_have_it = run < min(len(earlier.hashes), len(later.hashes))
        return both_have_it and earlier.hashes[run] == later.hashes[run]

    def _give_up_first_run(self, claim: Claim) -> None:
        self._forget(claim, claim.first)
        claim.first += 1

    def _forget(self, claim: Claim, run: int) -> None:
        if self._by_hash.get(claim.hashes[run]) is claim:
            del self._by_hash[claim.hashes[run]]
        for block_id in claim.block_ids[run]:
            if self._by_block.get(block_id) == (claim, run):
                del self._by_block[block_id]

    def split(self, claim: Claim, runs: int) -> Claim:
        """Returns a claim that has only those of its runs that lie before run number `runs`."""
        if runs >= claim.unsent:
            return claim
        head = replace(claim, hashes=claim.hashes[:runs], unsent=runs)
        claim.first = runs
        self._enter(head)
        return head

    def shorten(self, claim: Claim, runs: int) -> None:
        """The claim keeps only so many first runs."""
        while len(claim.hashes) > max(runs, claim.first):
            self._forget(claim, len(claim.hashes) - 1)
            claim.hashes.pop()
        if claim.first == len(claim.hashes):
            self._claims.pop(claim, None)

    def remove(self, claim: Claim) -> None:
        """Does nothing if later claims have taken all its runs over."""
        self.shorten(claim, 0)

    def tokens_of(self, state: RequestState) -> int:
        """Of the request's tokens, up to its last claimed run."""
        hashes = self._hashes_of(state)
        runs = len(hashes)
        while runs and hashes[runs - 1] not in self._by_hash:
            runs -= 1
        return runs * self.run_tokens

    def of_request(self, state: RequestState) -> dict[Claim, int]:
        """Those that have some of its runs, in the order of its tokens. Each has the number of the
        run behind them."""
        owners = enumerate(map(self._by_hash.get, self._hashes_of(state)), 1)
        return {claim: runs for runs, claim in owners if claim is not None}

    def first_runs_with(self, block_ids: Iterable[int]) -> dict[Claim, int]:
        """Of each claim, its first unsent run that ends with one of these blocks."""
        first_runs: dict[Claim, int] = {}
        for claim, run in filter(None, map(self._by_block.get, block_ids)):
            if run < first_runs.get(claim, claim.unsent):
                first_runs[claim] = run
        return first_runs

    def _owners(self, hashes: Iterable[bytes]) -> list[Claim]:
        return list(filter(None, dict.fromkeys(map(self._by_hash.get, hashes))))

    def _hashes_of(self, state: RequestState) -> list[bytes]:
        if not self._claims:
            return []
        tokens = state.hashes.tokens()
        return state.hashes.between(0, tokens - tokens % self.run_tokens, self.run_tokens)
