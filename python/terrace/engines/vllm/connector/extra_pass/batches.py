"""Batches with a key for each block, as planned loads and layer inputs need them."""

from __future__ import annotations

import itertools
from collections.abc import Sequence

import terrace
from terrace.engines.vllm.connector.group_cache import Shard
from terrace.engines.vllm.connector.metadata import GroupBlocks, Load, Save


def batch_to_load(
    shard: Shard, load: Load, blocks: GroupBlocks, place: terrace.Place | None
) -> terrace.Blocks:
    """For an overlapped load. Its blocks begin with the prompt."""
    assert load.overlapped is not None
    namespace, number = shard.namespace, shard.spec.shard
    firsts = itertools.accumulate((count or 1 for count in blocks.run_blocks), initial=0)
    names = load.salt.names(blocks.hashes.unpack(), number)
    runs = [
        (namespace.raw_keys([name]), first)
        for name, count, first in zip(names, blocks.run_blocks, firsts, strict=False)
        if count and namespace.runs is not None
    ]
    keys = namespace.raw_keys(load.salt.names(load.overlapped.hashes, number))
    return terrace.Blocks(
        namespace, shard.pool, keys, blocks.ids, place=place, form=shard.form,
        exact_ends=blocks.exact_ends, runs=runs,
    )  # fmt: skip


def batch_to_save(
    shard: Shard, save: Save, hashes: Sequence[bytes], ids: Sequence[int]
) -> terrace.Blocks:
    """Single blocks, with the salt, the retention and the place of `save`."""
    names = save.salt.names(hashes, shard.spec.shard)
    return terrace.Blocks(
        shard.namespace, shard.pool, shard.namespace.raw_keys(names), ids, names,
        retention=save.retention, place=save.place, form=shard.form,
    )  # fmt: skip
