"""Tells the nodes of checkpoints that a later one replaces. It runs on the lookup thread."""

from __future__ import annotations

from terrace.engines.vllm_connector.scheduler.lookup import Answer
from terrace.engines.vllm_connector.scheduler.prefix_search import PrefixSearch
from terrace.engines.vllm_connector.scheduler.prompt_probe import Asks

# A turn has two checkpoints, at the ends of its prompt and of its answer, and a scan meets each at
# most twice. Earlier turns have reported the others.
_WINDOWS = 4


def replace_before(tokens: int, alignment: int, search: PrefixSearch, answer: Answer) -> Asks[None]:
    """The request with this answer has a checkpoint after so many tokens."""
    unit, aligned = search.hash_tokens, tokens - tokens % alignment
    has_full_attention = search.groups[0].rule.full
    end = min(aligned, answer.attended_tokens) if has_full_attention else answer.hit_tokens
    ends: list[int] = []  # of the blocks that were found
    if any(group.rule.trailing for group in search.groups):
        scanned, missing = yield from search.scan(0, end, _WINDOWS)
        first = max(0, missing.find(0))
        ends = [
            (block + 1) * scanned.block_tokens
            for block in range(first, len(missing))
            if not missing[block]
        ]
    for group in search.groups:
        rule, old = group.rule, set[int]()
        if rule.trailing and ends:
            # Its window may be longer than that of the scanned group.
            more = rule.trailing - scanned.trailing * scanned.block_tokens // rule.block_tokens
            for stop in {-(-each // rule.block_tokens) for each in ends}:
                begin = stop - max(1, scanned.block_tokens // rule.block_tokens) - max(0, more)
                old.update(range(max(0, begin), stop))
        hashes, kept = search.hashes_of(rule), aligned // rule.block_tokens - rule.trailing
        replaced = [hashes[block] for block in sorted(old) if block < min(kept, len(hashes))]
        if 0 < answer.tail <= tokens - unit:
            replaced.append(search.hashes[answer.tail // unit - 1])
        if replaced:
            group.namespace.report_replaced(group.keys_of_all_shards(replaced, search.probe.salt))
