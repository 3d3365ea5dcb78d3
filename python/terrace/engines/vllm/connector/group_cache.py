"""A worker's cache of one KV cache group, and the library's batches for its blocks."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass, replace

import terrace
from terrace.engines.core.layout import GroupLayout
from terrace.engines.vllm.connector.metadata import (
    GroupBlocks,
    Load,
    NamespaceSpec,
    Save,
    suffix_of_shard,
)


@dataclass(frozen=True)
class Shard:
    """Some heads in the engine's cache, and where their blocks are stored."""

    spec: NamespaceSpec
    layout: GroupLayout
    namespace: terrace.Namespace
    pool: terrace.Pool
    form: str
    saves: bool = True  # False: another rank has the same bytes, and stores them
    head_groups: int = 0  # on all ranks, for scores. 0: scores do not apply

    def named(self) -> terrace.Shard:
        return terrace.Shard(self.namespace, suffix_of_shard(self.spec.shard), self.pool)

    def with_scores(self, blocks: GroupBlocks) -> terrace.Shard:
        if blocks.scores is None or not (self.spec.planes and self.head_groups):
            return self.named()
        scores = blocks.scores.for_save(
            len(blocks.ids), self.spec.planes, len(self.layout.tensors), self.spec.shard,
            self.head_groups,
        )  # fmt: skip
        return replace(self.named(), scores=scores)


@dataclass(frozen=True)
class GroupCache:
    """`shards` must be complete before the first batch."""

    layout: GroupLayout
    shards: list[Shard]

    @functools.cached_property
    def block_bytes(self) -> int:
        return sum(shard.spec.block_bytes for shard in self.shards)

    @functools.cached_property
    def saved_block_bytes(self) -> int:
        """0: other ranks store all its shards."""
        return sum(shard.spec.block_bytes for shard in self._saved)

    @property
    def _saved(self) -> Sequence[Shard]:
        return [shard for shard in self.shards if shard.saves]

    @functools.cached_property
    def _shards_to_load(self) -> terrace.Shards:
        return terrace.Shards([shard.named() for shard in self.shards])

    @functools.cached_property
    def _shards_to_save(self) -> terrace.Shards:
        return terrace.Shards([shard.named() for shard in self._saved])

    def batch_to_load(self, load: Load, blocks: GroupBlocks) -> terrace.NamedBlocks:
        return terrace.NamedBlocks(
            self._shards_to_load, blocks.hashes, blocks.run_blocks, blocks.ids, load.salt.digest,
            blocks.skipped, place=load.place, form=self.shards[0].form,
            exact_ends=blocks.exact_ends,
        )  # fmt: skip

    def batch_to_save(self, save: Save) -> terrace.NamedBlocks:
        blocks, shards = save.blocks, self._shards_to_save
        if blocks.scores is not None:
            shards = terrace.Shards([shard.with_scores(blocks) for shard in self._saved])
        return terrace.NamedBlocks(
            shards, blocks.hashes, blocks.run_blocks, blocks.ids, save.salt.digest,
            parent=blocks.parent, retention=save.retention, place=save.place,
            form=self.shards[0].form, exact_ends=blocks.exact_ends, claim_stamp=save.claim_stamp,
        )  # fmt: skip
