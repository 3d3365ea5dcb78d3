"""Tells the nodes that a claim begins or ends."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import terrace
from terrace._library import KEYS_PER_REQUEST_MAX
from terrace.engines.core.search.group_namespace import GroupNamespace

# For the tokens [begin, end) of a prompt and a size: the hashes of the objects that fill them.
Hashes = Callable[[int, int, int], Sequence[bytes]]


@dataclass(frozen=True)
class Hint:
    """The nodes apply a hint for one shard to all."""

    call: Callable[[terrace.Namespace, bytes], None]
    group: GroupNamespace
    hashes: Sequence[bytes]

    def send(self, salt: bytes) -> None:
        """Any thread. Waits for no node."""
        group = self.group
        for first in range(0, len(self.hashes), KEYS_PER_REQUEST_MAX):
            keys = group.keys(self.hashes[first:][:KEYS_PER_REQUEST_MAX], salt, group.shards[0])
            self.call(group.namespace.runs or group.namespace, keys)


def at_begin(groups: Sequence[GroupNamespace], run_hashes: Sequence[bytes]) -> Hint:
    """The engine's cache holds these first runs of a prompt."""
    return Hint(terrace.Namespace.claim, groups[0], run_hashes)


def at_end(
    groups: Sequence[GroupNamespace], hashes: Hashes, tokens: range, checkpoint: int
) -> list[Hint]:
    """The nodes take the runs of these tokens for just used, and the checkpoint after so many
    tokens too. Otherwise that would leave long before them."""

    def touch(group: GroupNamespace, begin: int, end: int) -> Hint:
        size = group.rule.block_tokens * group.run_blocks
        return Hint(terrace.Namespace.touch, group, hashes(begin, end, size))

    hints = [touch(groups[0], tokens.start, tokens.stop)]
    for group in groups:
        if window := group.rule.trailing * group.rule.block_tokens:
            hints.append(touch(group, max(0, checkpoint - window), checkpoint))
    return hints
