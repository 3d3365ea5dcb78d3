"""Tells the nodes which checkpoints of a conversation a later one replaces, and which stay.

A conversation may branch anywhere, and then resumes at the last checkpoint before the branch. So
older checkpoints stay at growing distances.
"""

from __future__ import annotations

from collections.abc import Sequence

from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import Asks
from terrace.engines.core.search.stored import Stored

# A turn has two checkpoints, at the ends of its prompt and of its answer, and a scan meets each at
# most twice. Earlier turns have reported the others, except some inside a long prefill.
_WINDOWS = 4
_KV_PER_CHECKPOINT = 8  # between two that stay, full attention has so many times their bytes


def staying(points: Sequence[int], end: int, spacing: int) -> list[int]:
    """Of checkpoints at these ascending tokens, the first in each stretch of a prompt. The length
    of a stretch is a power of two: at least `spacing`, and otherwise at most half of its distance
    from `end`. A checkpoint that does not stay at one end never stays at a later one."""
    least, kept = 1 << (spacing - 1).bit_length(), []
    for before, point in zip([0, *points], points, strict=False):
        stretch = max(least, 1 << max(0, (end - point).bit_length() - 2))
        if before // stretch < point // stretch:
            kept.append(point)
    return kept


def _spacing(groups: Sequence[GroupNamespace]) -> int:
    """In tokens. Without full attention, a checkpoint counts as much as the tokens of its block."""
    sizes = [(group.rule, group.shard_bytes * len(group.shards)) for group in groups]
    checkpoint = sum(size * rule.trailing for rule, size in sizes)
    per_token = sum(size / rule.block_tokens for rule, size in sizes if not rule.trailing)
    widest = max(rule.trailing * rule.block_tokens for rule, _ in sizes)
    return max(1, _KV_PER_CHECKPOINT * (round(checkpoint / per_token) if per_token else widest))


def replace_before(tokens: int, alignment: int, search: PrefixSearch, answer: Stored) -> Asks[None]:
    """The request with this answer has a checkpoint after so many tokens."""
    unit, aligned = search.hash_tokens, tokens - tokens % alignment
    has_full_attention = search.groups[0].rule.full
    end = min(aligned, answer.attended_tokens) if has_full_attention else answer.hit_tokens
    ends: list[int] = []  # of the blocks that were found
    stays: list[int] = []  # the ends of the checkpoints that stay
    if any(group.rule.trailing for group in search.groups):
        spacing, chosen = _spacing(search.groups), list[int]()

        def choose(met: list[int]) -> list[int]:
            chosen.extend(staying(met, aligned, spacing))
            return [*staying(met, end, spacing), *met[-_WINDOWS:]]

        scanned, missing = yield from search.scan(0, end, choose)
        size, first = scanned.block_tokens, max(0, missing.find(0))
        ends = [(block + 1) * size for block in range(first, len(missing)) if not missing[block]]
        for point in chosen:
            stops = range(point // size + 1, point // size + 1 + scanned.trailing)
            stays += [
                stop * size
                for stop in stops
                if stop * size % alignment == 0
                and missing[max(0, stop - scanned.trailing) : stop] == bytes(scanned.trailing)
            ][:1]
    for group in search.groups:
        rule, old, needed = group.rule, set[int](), set[int]()
        if rule.trailing and ends:
            # Its window may be longer than that of the scanned group.
            more = rule.trailing - scanned.trailing * scanned.block_tokens // rule.block_tokens
            for stop in {-(-each // rule.block_tokens) for each in ends}:
                begin = stop - max(1, scanned.block_tokens // rule.block_tokens) - max(0, more)
                old.update(range(max(0, begin), stop))
            for stop in (each // rule.block_tokens for each in stays):
                needed.update(range(max(0, stop - rule.trailing), stop))
        hashes, kept = search.hashes_of(rule), aligned // rule.block_tokens - rule.trailing
        limit = min(kept, len(hashes))
        replaced = [hashes[block] for block in sorted(old - needed) if block < limit]
        if 0 < answer.tail <= tokens - unit:
            replaced.append(search.hashes[answer.tail // unit - 1])
        if replaced:
            group.namespace.report_replaced(group.keys_of_all_shards(replaced, search.probe.salt))
        # No lookup asks for them, so they would leave as if their conversation had ended.
        if used := [hashes[block] for block in sorted(needed) if block < limit]:
            for shard in group.shards:
                group.namespace.touch(group.keys(used, search.probe.salt, shard))
