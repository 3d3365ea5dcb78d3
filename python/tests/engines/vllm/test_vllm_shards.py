"""The pure parts behind engines of several sizes: shards, the batches of a save, and late nodes."""

import itertools

import pytest
import torch

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from terrace.engines.core.late_nodes import LateNodes
from terrace.engines.core.search.rules import GroupRule
from terrace.engines.vllm.connector.scheduler.save_rules import NewSave
from terrace.engines.vllm.connector.worker.shards import shard_sets
from terrace.engines.vllm.internals.heads import HeadView, Position


def written(heads, ranks, context=1, head_groups=8):
    """By number of shards and shard: its values. A value names its head and its slice of tokens.
    The group also has a layer that all ranks share."""
    objects, read = {}, []
    for rank in range(ranks):
        own = torch.arange(max(1, heads // ranks)) + rank * heads // ranks
        views = {
            name: [HeadView((of + 1000 * (rank % context)).repeat(2, 1)[..., None], len(of), most)]
            for name, of, most in (("heads", own, heads), ("latent", torch.tensor([-1]), 1))
        }
        for shards in shard_sets(views, 2, Position(rank, ranks, context), head_groups):
            for number, layout in shards.layouts.items():
                key, values = (
                    (shards.count, number),
                    [t[1].flatten().tolist() for t in layout.tensors],
                )
                read.append((key, values))
                if shards.saves:
                    assert key not in objects, "one rank stores it"
                    objects[key] = values
    assert all(objects[key] == values for key, values in read)
    assert sum(len(plane) for its in objects.values() for plane in its) == (heads + 1) * context
    return objects


def test_all_sizes_store_the_same_objects_once():
    for heads, ranks in itertools.product((1, 2, 4, 8, 32, 40), (2, 4, 8)):
        assert written(heads, ranks) == written(heads, 1)
    assert written(8, 16) == written(8, 1)
    assert written(2, 4, context=2) == written(2, 8, context=2)
    assert written(32, 16) != written(32, 8)
    assert written(32, 16, head_groups=16) == written(32, 8, head_groups=16)
    assert written(12, 3, head_groups=6) == written(12, 2, head_groups=6)
    assert len(written(8, 2, head_groups=1)) == 2 + 1


def test_the_part_of_a_save_keeps_its_parent_and_its_runs():
    rule = GroupRule(1, 16)
    whole = NewSave(rule, 8, [5, 6, 7, 8, 9, 10], [b"b", b"d", b"f"], None, 2, b"z")
    assert whole.parts([True, False, True]) == [
        NewSave(rule, 8, [5, 6], [b"b"], None, 2, b"z"),
        NewSave(rule, 12, [9, 10], [b"f"], None, 2, b"d"),
    ]


def test_the_pause_of_a_late_node_doubles_until_a_load_is_in_time():
    nodes = LateNodes()
    assert [nodes.late(7, 1, now) for now in (0, 1, 16, 48, 112)] == [16, 16, 32, 64, 120]
    nodes.in_time(7, 113)  # it began before the pause
    assert (nodes.avoids(7, 231), nodes.avoids(7, 232), nodes.avoids(8, 231)) == (
        True,
        False,
        False,
    )
    nodes.in_time(7, 233)
    assert nodes.late(7, 1, 234) == 16
