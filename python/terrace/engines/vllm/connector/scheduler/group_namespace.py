"""The workers' namespaces, as the scheduler's client has opened them."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass

import terrace
from terrace.engines.vllm.connector.metadata import KeySalt, NamespaceSpec, suffix_of_shard
from terrace.engines.vllm.internals.groups import GroupRule


@dataclass(frozen=True, eq=False)
class GroupNamespace:
    """The objects of one KV cache group in one namespace."""

    rule: GroupRule
    shards: tuple[int, ...]
    namespace: terrace.Namespace
    shard_bytes: int  # of a block
    worker_shards: int  # that the first worker loads
    run_blocks: int = 1

    @functools.cached_property
    def all_shards(self) -> terrace.Shards:
        suffixes = map(suffix_of_shard, self.shards)
        return terrace.Shards([terrace.Shard(self.namespace, suffix) for suffix in suffixes])

    @functools.cached_property
    def first_shard(self) -> terrace.Shards:
        return terrace.Shards(self.all_shards.shards[:1])

    def keys(self, hashes: Sequence[bytes], salt: KeySalt, shard: int) -> bytes:
        return self.namespace.raw_keys(salt.names(hashes, shard))

    def keys_of_all_shards(self, hashes: Sequence[bytes], salt: KeySalt) -> bytes:
        """Block after block, so a prefetch that ends early has brought whole blocks."""
        by_block = zip(*(salt.names(hashes, shard) for shard in self.shards), strict=True)
        return self.namespace.raw_keys([name for names in by_block for name in names])


def open_namespaces(
    client: terrace.Client,
    workers: Sequence[list[NamespaceSpec]],
    run_blocks: dict[GroupRule, int],
) -> list[GroupNamespace]:
    """`run_blocks`: of every group. Blocks, and raises terrace.Error."""
    opened, specs = [], [spec for its in workers for spec in its]
    # The first one should have every block: the estimate and the nodes go by it.
    for rule in sorted(run_blocks, key=lambda rule: (not rule.full, rule.trailing > 0)):
        for name, spec in {s.namespace: s for s in specs if s.group == rule.group}.items():
            shards = tuple(sorted({each.shard for each in specs if each.namespace == name}))
            loaded = sum(each.namespace == name for each in workers[0])
            namespace = spec.open(client)
            if run_blocks[rule] > 1:
                namespace.open_runs(run_blocks[rule])
            opened.append(
                GroupNamespace(rule, shards, namespace, spec.block_bytes, loaded, run_blocks[rule])
            )
    return opened
