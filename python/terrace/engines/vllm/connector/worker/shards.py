"""Divides the cache of a rank into shards: groups of heads that do not depend on the number of
ranks. A block is one object for each shard, so engines of all tensor-parallel sizes share it. Pure.

With eight KV heads, one rank has all eight shards, each of four ranks has two, and sixteen ranks
have each shard twice. MLA has one shard. Decode context parallelism divides each shard by tokens.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import torch

from terrace.engines.core.layout import GroupLayout
from terrace.engines.vllm.internals.heads import HeadView, Position


@dataclass(frozen=True)
class ShardSet:
    """The shards that one rank has of the planes with equally many. They share a namespace."""

    count: int  # on all ranks
    layouts: dict[int, GroupLayout]  # by the shard's number
    saves: bool  # False: another rank has the same bytes, and stores them

    @property
    def first(self) -> GroupLayout:
        """All differ only in their addresses."""
        return next(iter(self.layouts.values()))

    def description(self) -> dict[str, Any]:
        return {"shards": self.count, **self.first.description()}


def shard_sets(
    views: Mapping[str, list[HeadView]],
    blocks: int,
    position: Position,
    head_groups: int,
    heads_min: int = 1,
) -> list[ShardSet]:
    """`views`: by layer of one KV cache group. `head_groups`: the option. A shard has a multiple of
    `heads_min` heads if its rank has. Raises Refusal."""
    kinds: dict[tuple[int, int], dict[str, list[torch.Tensor]]] = {}
    for name, its in views.items():
        for view in its:
            owners = position.owners(view.shards_max)
            heads = view.heads * owners
            groups = math.lcm(math.gcd(heads // math.gcd(heads, heads_min), head_groups), owners)
            kinds.setdefault((groups, owners), {}).setdefault(name, []).append(view.tensor)
    sets = []
    for (groups, owners), tensors in kinds.items():
        owner, replica = divmod(position.rank, position.ranks // owners)
        own = groups // owners
        # Ranks that would be replicas have other tokens instead.
        slices = position.context_ranks if owners < position.ranks else 1
        layouts = {}
        for i in range(own):
            parts = {name: [t.chunk(own, 1)[i] for t in its] for name, its in tensors.items()}
            number = (owner * own + i) * slices + replica % slices
            layouts[number] = GroupLayout.of(list(parts), parts, blocks)
        sets.append(ShardSet(groups * slices, layouts, saves=replica < slices))
    return sets
