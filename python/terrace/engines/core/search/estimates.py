"""Gives the client's estimator the objects of a hit. Nothing here uses the network."""

from __future__ import annotations

from collections.abc import Sequence

from terrace._library import KEY_BYTES
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch

_SAMPLED_BLOCKS = 32


def sampled_load_seconds(search: PrefixSearch, blocks: range) -> float:
    """Of these found blocks of the first group and their checkpoint, with the link to themselves.
    The nodes and tiers of a few blocks stand for all, so its own time does not grow with them."""
    found = search.lead
    assert found is not None
    sampled = blocks[:: -(-len(blocks) // _SAMPLED_BLOCKS)]
    keys = b"".join(keys_of_holders(search, found.runs, range(at, at + 1)) for at in sampled)
    others, _ = other_bytes(search.groups, len(blocks))
    others = (1 + others) * len(blocks) / len(sampled) - 1
    results = [found.part(at, at + 1) for at in sampled]
    return search.groups[0].namespace.estimate(keys, results, other_bytes=others).load_seconds


def keys_of_holders(search: PrefixSearch, runs: bytes, blocks: range) -> bytes:
    """For each of the blocks, the key of its object. The client knows their nodes by them."""
    lead = search.groups[0]
    size = lead.run_blocks
    names: list[bytes] = []
    counts: list[int] = []
    for run in range(blocks.start // size, -(-blocks.stop // size)):
        end = (run + 1) * size
        own = range(max(blocks.start, run * size), min(blocks.stop, end))
        is_stored = size > 1 and runs[run : run + 1] == b"\1"
        names += search.hashes_of(lead.rule, range(end - 1, end) if is_stored else own)
        counts += [len(own)] if is_stored else [1] * len(own)
    keys = lead.keys(names, search.probe.salt, lead.shards[0])
    return b"".join(keys[i * KEY_BYTES : (i + 1) * KEY_BYTES] * n for i, n in enumerate(counts))


def other_bytes(groups: Sequence[GroupNamespace], blocks: int) -> tuple[float, float]:
    """What a worker loads beside so many blocks of the first shard, in times their bytes; and the
    share of windows and states in all that it loads."""
    first, sizes = groups[0], [0.0, 0.0]
    for group in groups:
        own = blocks * first.rule.block_tokens / group.rule.block_tokens
        size = min(own, group.rule.trailing or own) * group.worker_shards * group.shard_bytes
        sizes[group.rule.trailing > 0] += size
    return max(0.0, sum(sizes) / (blocks * first.shard_bytes) - 1), sizes[1] / sum(sizes)
