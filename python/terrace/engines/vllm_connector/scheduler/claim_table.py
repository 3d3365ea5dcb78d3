"""The prompts that the engine has claimed: vLLM's cache holds them, so a node may evict its copies.

Each run belongs to the newest claim that has it. So the next turn of a conversation takes the
prefix over, and leaves the earlier claim only what the two prompts do not share. All methods run on
the scheduler's thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from terrace.engines.vllm_connector.metadata import KeySalt
from terrace.engines.vllm_connector.scheduler.acceptance import AwaitedStep
from terrace.engines.vllm_connector.scheduler.request_state import RequestState
from terrace.engines.vllm_connector.scheduler.save_rules import NewSave
from terrace.engines.vllm_internals.blocks import are_unchanged


@dataclass(eq=False)
class Claim:
    """The whole runs of one prompt, in all groups with full attention."""

    state: RequestState
    salt: KeySalt
    awaited: AwaitedStep  # that has completed the prompt
    hashes: list[bytes]  # of each run
    block_ids: list[int]  # of the last block of each run, in one group
    saves: list[tuple[NewSave, list[object]]]  # of each group, with marks_of() its blocks
    first: int = 0  # the runs that later claims have taken over
    stamp: int | None = None  # as in terrace.Result. None: no node is told of the claim

    @property
    def is_evicted(self) -> bool:
        """Whether vLLM has evicted its last block."""
        save, marks = self.saves[0]
        return not are_unchanged(save.blocks[-1:], marks[-1:])


class ClaimTable:
    def __init__(self) -> None:
        self.run_tokens = 0  # set it before the first claim
        self._claims: dict[Claim, None] = {}
        self._by_hash: dict[bytes, Claim] = {}
        self._by_block: dict[int, Claim] = {}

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
        self._claims[claim] = None
        self._by_hash.update(dict.fromkeys(claim.hashes, claim))
        self._by_block.update(dict.fromkeys(claim.block_ids, claim))

    @staticmethod
    def _shares_first_run(earlier: Claim, later: Claim) -> bool:
        run = earlier.first
        both_have_it = run < min(len(earlier.hashes), len(later.hashes))
        return both_have_it and earlier.hashes[run] == later.hashes[run]

    def _give_up_first_run(self, claim: Claim) -> None:
        if self._by_hash.get(claim.hashes[claim.first]) is claim:
            del self._by_hash[claim.hashes[claim.first]]
        if self._by_block.get(claim.block_ids[claim.first]) is claim:
            del self._by_block[claim.block_ids[claim.first]]
        claim.first += 1

    def remove(self, claim: Claim) -> None:
        """Does nothing if later claims have taken all its runs over."""
        while claim.first < len(claim.hashes):
            self._give_up_first_run(claim)
        self._claims.pop(claim, None)

    def tokens_of(self, state: RequestState) -> int:
        """Of the request's tokens, up to its last claimed run."""
        hashes = self._hashes_of(state)
        runs = len(hashes)
        while runs and hashes[runs - 1] not in self._by_hash:
            runs -= 1
        return runs * self.run_tokens

    def of_request(self, state: RequestState) -> list[Claim]:
        """Those that have some of its runs, in the order of its tokens."""
        return self._owners(self._hashes_of(state))

    def of_blocks(self, block_ids: Iterable[int]) -> list[Claim]:
        """Those that have some of these blocks, in their order."""
        return list(filter(None, dict.fromkeys(map(self._by_block.get, block_ids))))

    def _owners(self, hashes: Iterable[bytes]) -> list[Claim]:
        return list(filter(None, dict.fromkeys(map(self._by_hash.get, hashes))))

    def _hashes_of(self, state: RequestState) -> list[bytes]:
        if not self._claims:
            return []
        tokens = state.hashes.tokens()
        return state.hashes.between(0, tokens - tokens % self.run_tokens, self.run_tokens)
