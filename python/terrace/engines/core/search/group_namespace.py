"""The keys of one KV cache group."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass

import terrace
from terrace.engines.core.search.rules import GroupRule


@dataclass(frozen=True, eq=False)
class GroupNamespace:
    """The objects of one KV cache group in one namespace. The name of an object is the hash of its
    last block, a salt, and the suffix of its shard."""

    rule: GroupRule
    shards: tuple[bytes, ...]  # their suffixes
    namespace: terrace.Namespace
    shard_bytes: int  # of a block
    worker_shards: int  # that the first worker loads
    run_blocks: int = 1

    @functools.cached_property
    def all_shards(self) -> terrace.Shards:
        return terrace.Shards([terrace.Shard(self.namespace, suffix) for suffix in self.shards])

    @functools.cached_property
    def first_shard(self) -> terrace.Shards:
        return terrace.Shards(self.all_shards.shards[:1])

    def keys(self, hashes: Sequence[bytes], salt: bytes, shard: bytes) -> bytes:
        suffix = salt + shard
        return self.namespace.raw_keys([each + suffix for each in hashes])

    def keys_of_all_shards(self, hashes: Sequence[bytes], salt: bytes) -> bytes:
        """Block after block, so a prefetch that ends early has brought whole blocks."""
        suffixes = [salt + shard for shard in self.shards]
        return self.namespace.raw_keys([each + suffix for each in hashes for suffix in suffixes])
