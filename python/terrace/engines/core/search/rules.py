"""Which prefix an engine can continue from, by the blocks that each KV cache group needs. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True)
class GroupRule:
    """Which blocks of a group an engine needs to continue after a prefix."""

    group: int
    block_tokens: int
    trailing: int = 0  # the last blocks of the prefix; 0: all
    state: bool = False  # a block is the state of a Mamba layer after its last token
    full: bool = False  # a request keeps all its blocks
    draft_window: int = 0  # not 0: a draft model reads only so many last tokens of a prompt

    def first_read(self, prompt_tokens: int) -> int:
        """A request with such a prompt reads no block before this one, wherever its hit ends."""
        if not self.draft_window:
            return 0
        return max(0, prompt_tokens - self.draft_window) // self.block_tokens


@dataclass(frozen=True)
class ResumeRule:
    """Where an engine keeps windows and states, beside where prompts branch. In tokens."""

    alignment: int  # the blocks of all groups end at its multiples
    interval: int = 0  # between periodic checkpoints; 0: there are none
    lookahead: int = 0  # behind a block, that its hash covers
    tails: bool = False  # a request can also resume inside a block, after any hash
    reach: int = 0  # a prompt's last checkpoint may lie so far before its end

    def aligned(self, tokens: int) -> int:
        return tokens - tokens % self.alignment

    def is_periodic(self, tokens: int) -> bool:
        return self.interval > 0 and tokens % self.interval == 0

    def of_prompt(self, tokens: int) -> tuple[int, int]:
        """For the same prompt again, and for a longer one."""
        return max(0, tokens - max(1, self.lookahead)), tokens


def restorable_tokens(missing: Mapping[GroupRule, bytes | bytearray], limit: int) -> int:
    """The longest prefix of at most `limit` tokens for which every group has the blocks that it
    needs. missing[g][i] is 1 if group g lacks block i. Without a group it is 0."""
    length = limit if missing else 0
    while length > 0:
        shorter = length
        for rule, lacks in missing.items():
            shorter = min(shorter, _restorable(lacks, rule, shorter))
        if shorter == length:
            break
        length = shorter
    return length


def _restorable(missing: bytes | bytearray, rule: GroupRule, tokens: int) -> int:
    """The same for one group."""
    blocks = min(tokens // rule.block_tokens, len(missing))
    if rule.trailing and (run := missing.rfind(bytes(rule.trailing), 0, blocks)) >= 0:
        return (run + rule.trailing) * rule.block_tokens
    first = missing.find(1, 0, blocks)
    return (blocks if first < 0 else first) * rule.block_tokens
