"""Makes the library's batches from the blocks of a KV cache group: one for each shard."""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.vllm_connector.layout import GroupLayout
from terrace.engines.vllm_connector.messages import GroupBlocks, Load, Save, StoredGroup, Subject


@dataclass(frozen=True)
class Shard:
    """Some heads in the engine's cache, and where their blocks are stored."""

    stored: StoredGroup
    layout: GroupLayout
    namespace: terrace.Namespace
    pool: terrace.Pool
    form: str
    saves: bool = True  # False: another rank has the same bytes, and stores them
    head_groups: int = 0  # on all ranks, for scores. 0: scores do not apply

    def batch(
        self,
        blocks: GroupBlocks,
        subject: Subject,
        place: terrace.Place | None,
        retention: terrace.Retention | None = None,
    ) -> terrace.Blocks:
        number, planes = self.stored.shard, self.stored.planes
        names = subject.names(blocks.hashes, number)
        keys = self.namespace.raw_keys(names)
        parent = None
        if blocks.parent is not None:
            parent = self.namespace.raw_keys(subject.names([blocks.parent], number))
        scores = None
        if blocks.scores is not None and planes and self.head_groups:
            layers = len(self.layout.tensors)
            scores = blocks.scores.for_save(len(names), planes, layers, number, self.head_groups)
        last = subject.names([hash_ for hash_, _ in blocks.runs], number)
        run_keys = self.namespace.raw_keys(last) if last and self.namespace.runs else b""
        runs = [
            (run_keys[at : at + KEY_BYTES], blocks.runs[at // KEY_BYTES][1])
            for at in range(0, len(run_keys), KEY_BYTES)
        ]
        return terrace.Blocks(
            self.namespace, self.pool, keys, blocks.ids, names,
            retention=retention, place=place, parent=parent,
            form=self.form, exact_ends=blocks.exact_ends, scores=scores, runs=runs,
        )  # fmt: skip


@dataclass(frozen=True)
class GroupCache:
    """The engine's cache of one KV cache group."""

    layout: GroupLayout
    shards: list[Shard]

    @property
    def block_bytes(self) -> int:
        return sum(shard.stored.block_bytes for shard in self.shards)


@dataclass
class Transfer:
    """The batches of one load or save."""

    batches: list[terrace.Blocks] = field(default_factory=list)
    bytes: int = 0
    _shapes: list[tuple[int, int]] = field(default_factory=list)  # shards, and blocks of each

    @staticmethod
    def of_load(groups: dict[int, GroupCache], load: Load) -> Transfer:
        """The groups of other pipeline stages are left out."""
        transfer = Transfer()
        for blocks in load.blocks:
            if blocks.group in groups:
                transfer._add(groups[blocks.group].shards, blocks, load)
        return transfer

    @staticmethod
    def of_saves(groups: dict[int, GroupCache], saves: Iterable[Save], ring_bytes: int) -> Transfer:
        """A full ring drops the last batches. So the shards take turns: a prefix of all of them is
        of use, and all blocks of some of them are not."""
        transfer = Transfer()
        for save in saves:
            for blocks in save.blocks:
                cache = groups.get(blocks.group)
                if cache is None or not (shards := [s for s in cache.shards if s.saves]):
                    continue
                run = shards[0].stored.run_blocks if blocks.runs else 1
                step = max(1, ring_bytes // 8 // (run * cache.block_bytes)) * run
                for first in range(0, len(blocks.ids), step):
                    transfer._add(shards, blocks.part(first, first + step), save)
        return transfer

    def _add(self, shards: Sequence[Shard], blocks: GroupBlocks, work: Load | Save) -> None:
        retention = work.retention if isinstance(work, Save) else None
        self.batches += [each.batch(blocks, work.subject, work.place, retention) for each in shards]
        self.bytes += len(blocks.ids) * sum(each.stored.block_bytes for each in shards)
        self._shapes.append((len(shards), len(blocks.ids)))

    @property
    def blocks(self) -> int:
        return sum(blocks for _, blocks in self._shapes)

    def codes(self, result: terrace.Result) -> list[int]:
        """For each block 0, or the error of one of its shards."""
        there = terrace.Status.ALREADY_EXISTS
        if result.codes.count(0) + result.codes.count(there) == len(result.codes) > 0:
            return [0] * self.blocks
        of_keys = (0 if code == there else code for code in result.codes)
        codes: list[int] = []
        for shards, blocks in self._shapes:
            rows = [list(itertools.islice(of_keys, blocks)) for _ in range(shards)]
            codes += map(max, zip(*rows, strict=True))
        return codes
