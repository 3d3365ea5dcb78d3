"""The claimed runs of an engine. Pure.

Each run belongs to the newest claim that has it. So the next turn of a conversation takes the
prefix over, and leaves the earlier claim only what the two prompts do not share.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Generic, TypeVar


@dataclass(eq=False, kw_only=True)
class Claim:
    """The whole runs of one prompt. An engine evicts them from their end."""

    hashes: list[bytes]  # of each run, until its second save has ended
    unsent: int  # its first runs, whose second save has not begun
    first: int = 0  # the runs that later claims have taken over
    stamp: int | None = None  # as in terrace.Result. None: no node is told of the claim


_Claim = TypeVar("_Claim", bound=Claim)


class ClaimTable(Generic[_Claim]):
    def __init__(self) -> None:
        self._claims: dict[_Claim, None] = {}
        self._by_hash: dict[bytes, _Claim] = {}

    def __iter__(self) -> Iterator[_Claim]:
        """The oldest first. The table may change meanwhile."""
        return iter(list(self._claims))

    def __len__(self) -> int:
        return len(self._claims)

    def add(self, claim: _Claim) -> None:
        for earlier in self.owners(claim.hashes):
            while _shares_first_run(earlier, claim):
                self._forget(earlier, earlier.first)
                earlier.first += 1
            if earlier.first == len(earlier.hashes):
                del self._claims[earlier]
        self._enter(claim)

    def _enter(self, claim: _Claim) -> None:
        self._claims[claim] = None
        self._by_hash.update(dict.fromkeys(claim.hashes[claim.first :], claim))

    def _forget(self, claim: _Claim, run: int) -> None:
        if self._by_hash.get(claim.hashes[run]) is claim:
            del self._by_hash[claim.hashes[run]]

    def split(self, claim: _Claim, runs: int) -> _Claim:
        """Returns a claim that has only those of its runs that lie before run number `runs`."""
        if runs >= claim.unsent:
            return claim
        head = replace(claim, hashes=claim.hashes[:runs], unsent=runs)
        claim.first = runs
        self._enter(head)
        return head

    def shorten(self, claim: _Claim, runs: int) -> None:
        """The claim keeps only so many first runs."""
        while len(claim.hashes) > max(runs, claim.first):
            self._forget(claim, len(claim.hashes) - 1)
            claim.hashes.pop()
        if claim.first == len(claim.hashes):
            self._claims.pop(claim, None)

    def remove(self, claim: _Claim) -> None:
        """Does nothing if later claims have taken all its runs over."""
        self.shorten(claim, 0)

    def runs_of(self, hashes: Sequence[bytes]) -> int:
        """Of a prompt with these runs, up to the last claimed one."""
        runs = len(hashes)
        while runs and hashes[runs - 1] not in self._by_hash:
            runs -= 1
        return runs

    def owners(self, hashes: Iterable[bytes]) -> dict[_Claim, int]:
        """Those that have some of these runs, in the order of the runs. Each has the number of the
        hashes up to its last one."""
        owners = enumerate(map(self._by_hash.get, hashes), 1)
        return {claim: runs for runs, claim in owners if claim is not None}


def _shares_first_run(earlier: Claim, later: Claim) -> bool:
    run = earlier.first
    both_have_it = run < min(len(earlier.hashes), len(later.hashes))
    return both_have_it and earlier.hashes[run] == later.hashes[run]
