"""The events of real nodes. The oracle is a lookup of every key."""

import contextlib
import logging
import random

import pytest
import terrace
from several_nodes import each_key
from support.waiting import until
from terrace.engines.core.host_blocks import HostBlocks, Level
from terrace.engines.core.host_watch import HostWatch
from terrace.engines.core.warnings import Warnings
from terrace.local_node import LocalNode

RAW = terrace.Fingerprint(model_id="any")
EVENTS_KEPT = 1 << 16


@pytest.fixture
def tiered(tmp_path):
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "32MiB")
    node = LocalNode("--dram-bytes", "8MiB", "--hbm-bytes", "4MiB", "--hbm-device", "host", *disk)
    yield node
    node.kill()


def keys_of(namespace, numbers):
    return namespace.raw_keys([b"%d" % number for number in numbers])


def put(namespace, numbers, size=1, **options):
    keys = keys_of(namespace, numbers)
    namespace.put(keys, [bytes(size)] * len(numbers), **options).wait()
    return keys


def begin(client, node):
    reader = client.events(node.endpoint)
    assert reader.read().events == []
    return reader


def test_the_events_add_up_to_what_lookups_find(tiered):
    draw, tiers, kinds, size = random.Random(1), {}, set(), 256 << 10
    with terrace.Client(tiered.endpoint, data_path="tcp") as client:
        namespace, reader = client.namespace("mirrored", RAW), begin(client, tiered)
        for _ in range(600):
            put(namespace, [draw.randrange(300)], size, durability=draw.choice(["memory", "nvme"]))
            namespace.fetch(keys_of(namespace, [draw.randrange(20)]), [bytearray(size)]).wait()
            if draw.random() < 0.1:
                namespace.erase(keys_of(namespace, [draw.randrange(300)])).wait()
        keys = keys_of(namespace, range(300))

        def agree():
            first = reader.cursor.sequence
            for number, event in enumerate(reader.read(0).events, first):
                assert (event.sequence, event.namespace) == (number, "mirrored")
                assert event.before == tiers.get(event.key, ()) != event.tiers
                tiers[event.key] = event.tiers
                kinds.add((event.kind, *sorted(set(event.before) ^ set(event.tiers))))
            found = namespace.lookup(keys, counted=False).wait().infos
            return [info.tiers for info in found] == [tiers.get(key, ()) for key in each_key(keys)]

        until(agree, "the events give the tiers of a lookup", 10)
    moves = {("moved", tier) for tier in ("hbm", "dram", "nvme")}
    assert kinds >= {("stored", "dram"), ("removed", "nvme"), *moves}


def test_another_reader_continues_at_a_cursor_until_the_node_restarts(own_node):
    with terrace.Client(own_node.endpoint) as client:
        namespace, first = client.namespace("resumed", RAW), begin(client, own_node)
        put(namespace, [1])
        assert len(first.read().events) == 1
        keys = put(namespace, [2])
        second = client.events(own_node.endpoint, first.cursor)
        assert second.read().keys == [keys]
        own_node.kill()
        with pytest.raises(terrace.Error, match="UNAVAILABLE"):
            second.read()
        own_node.start()
        assert second.read().gap
        assert not second.read(0).gap
        second.close()
        with pytest.raises(terrace.Error, match="CANCELLED"):
            second.read()


def test_a_reader_that_stops_gets_a_gap_and_holds_no_put_back(own_node):
    with terrace.Client(own_node.endpoint) as client:
        namespace = client.namespace("busy", RAW)
        stopped, reading, count = begin(client, own_node), begin(client, own_node), 0
        keys, ones = keys_of(namespace, range(512)), [b"1"] * 512
        while count <= EVENTS_KEPT:
            namespace.put(keys, ones).wait().check()
            namespace.erase(keys).wait().check()
            batch = reading.read(0)
            assert (batch.gap, len(batch.keys)) == (False, 1024)
            count += 1024
        assert stopped.read().gap
        assert stopped.cursor == reading.cursor


def test_a_watch_follows_the_node_through_a_freeze_and_a_restart(tiered):
    known = {}

    def tell(changes):
        for change in changes:
            for block in change.blocks:
                if change.stored:
                    known[block.hash] = change.level
                elif known[block.hash] == change.level:
                    del known[block.hash]
        watch.told()

    def comes_to(*levels):
        until(lambda: known == dict(enumerate(levels)), f"the levels are {levels}", 20)

    with terrace.Client(tiered.endpoint, open_timeout=1) as client:
        namespace = client.namespace("watched", RAW)
        watch = HostWatch(client, HostBlocks(9), "", tell, Warnings(logging.getLogger()))
        with contextlib.closing(watch):
            watch.use([namespace])
            keys = [(key,) for key in each_key(keys_of(namespace, range(3)))]
            put(namespace, [0], durability="nvme")  # before the watch knows the block
            watch.change(lambda blocks: blocks.add_prompt(range(3), keys, int))
            comes_to(Level.MEMORY)
            put(namespace, [1, 2], durability="nvme")
            comes_to(*[Level.MEMORY] * 3)
            tiered.freeze()
            comes_to()
            tiered.thaw()
            comes_to(*[Level.MEMORY] * 3)
            tiered.restart()
            comes_to(*[Level.DISK] * 3)
            namespace.erase(keys[1][0]).wait().check()
            comes_to(Level.DISK)
