"""The result of a search."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

import terrace
from terrace.engines.core.late_nodes import holder_of
from terrace.engines.core.search.rules import GroupRule, restorable_tokens


@dataclass(frozen=True)
class Stored:
    """What the nodes have of a prompt. With its defaults: nothing."""

    # For each group, those with full attention first: [i] is 0 if all shards have block i, else 1.
    # Windows and states were asked for only where the prompt can resume.
    missing: Mapping[GroupRule, bytes] = field(default_factory=dict)
    runs: bytes = b""  # as terrace.Result.runs
    tiers: bytes = b""  # of each block of the first group, as terrace.Result.tier_masks
    place: terrace.Place | None = None
    failed: bool = False  # for some blocks there was no answer, so they count as missing
    tail: int = 0  # the tokens up to a checkpoint inside a block; 0: there is none
    hit_tokens: int = 0  # hit() of the search's limit
    attended_tokens: int = 0  # the same for attended()
    claim_stamp: int | None = None  # as in terrace.Result

    def restorable(self, limit: int) -> int:
        """The longest prefix of whole blocks, within `limit` tokens, that an engine can use."""
        return restorable_tokens(self.missing, limit)

    def hit(self, limit: int) -> int:
        """The same with a partial tail."""
        return max(self.restorable(limit), self.tail if self.tail <= limit else 0)

    def attended(self, limit: int) -> int:
        """As restorable(), for the groups with full attention alone."""
        return restorable_tokens({r: m for r, m in self.missing.items() if r.full}, limit)

    @property
    def block_tokens(self) -> int:
        """Of the first group, if `missing` has one."""
        return next(iter(self.missing)).block_tokens

    @property
    def holder(self) -> int:
        return holder_of(self.place)
