"""The blocks in vLLM's cache that hold claimed runs. All methods run on the scheduler's thread."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from terrace.engines.core.claims.table import Claim, ClaimTable
from terrace.engines.vllm.connector.metadata import KeySalt
from terrace.engines.vllm.connector.scheduler.acceptance import AwaitedStep
from terrace.engines.vllm.connector.scheduler.request_state import RequestState
from terrace.engines.vllm.connector.scheduler.save_rules import NewSave
from terrace.engines.vllm.internals.blocks import are_unchanged


@dataclass(eq=False)
class BlockClaim(Claim):
    """In all groups with full attention."""

    state: RequestState
    salt: KeySalt
    awaited: AwaitedStep  # that has completed the prompt
    block_ids: list[tuple[int, ...]]  # of each run: of its last block in each group
    saves: list[tuple[NewSave, list[object]]]  # of each group, with marks_of() its blocks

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


class ClaimedBlocks(ClaimTable[BlockClaim]):
    def __init__(self) -> None:
        super().__init__()
        self.run_tokens = 0  # set it before the first claim
        self._by_block: dict[int, tuple[BlockClaim, int]] = {}  # with the number of the run

    def _enter(self, claim: BlockClaim) -> None:
        super()._enter(claim)
        for run in range(claim.first, len(claim.hashes)):
            for block_id in claim.block_ids[run]:
                self._by_block[block_id] = claim, run

    def _forget(self, claim: BlockClaim, run: int) -> None:
        super()._forget(claim, run)
        for block_id in claim.block_ids[run]:
            if self._by_block.get(block_id) == (claim, run):
                del self._by_block[block_id]

    def tokens_of(self, state: RequestState) -> int:
        """Of the request's tokens, up to its last claimed run."""
        return self.runs_of(self._hashes_of(state)) * self.run_tokens

    def of_request(self, state: RequestState) -> dict[BlockClaim, int]:
        """As owners()."""
        return self.owners(self._hashes_of(state))

    def first_runs_with(self, block_ids: Iterable[int]) -> dict[BlockClaim, int]:
        """Of each claim, its first unsent run that ends with one of these blocks."""
        first_runs: dict[BlockClaim, int] = {}
        for claim, run in filter(None, map(self._by_block.get, block_ids)):
            if run < first_runs.get(claim, claim.unsent):
                first_runs[claim] = run
        return first_runs

    def _hashes_of(self, state: RequestState) -> list[bytes]:
        if not self:
            return []
        tokens = state.hashes.tokens()
        return state.hashes.between(0, tokens - tokens % self.run_tokens, self.run_tokens)
