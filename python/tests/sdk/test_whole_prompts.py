"""A full node keeps only whole prefixes with all their shards, and refuses no save. The oracle is a
listing of its objects. These puts state no positions. Without the lookups that give them, the same
listing must show fragments."""

import hashlib
import random

import pytest
import terrace
from several_nodes import each_key, keys_on
from support.folders import folder_in_memory
from support.metrics import scrape
from support.waiting import until
from terrace.local_node import LocalNode

SHARDS, STEP, OBJECT_BYTES = 8, 8, 28 << 10  # a step saves a quarter of DRAM


def keys_of(prompt, shard, blocks):
    return hashlib.shake_128(b"%d %d" % (prompt, shard)).digest(32 * blocks)


def serve(client, namespace, prompt, blocks, counted):
    """Yields after each step. The ranks save on their own, in any order."""
    keys = [keys_of(prompt, shard, blocks) for shard in range(SHARDS)]
    parts = [terrace.Part(namespace, each) for each in keys]
    found = client.lookup_prompt(parts, counted=counted).wait().check()
    data = [bytearray(OBJECT_BYTES)] * STEP
    for first in range(0, blocks, STEP):
        end = min(first + STEP, blocks)
        puts = [
            namespace.put(each[32 * first : 32 * end], data[: end - first], place=found.place)
            for each in random.Random(first).sample(keys, SHARDS)
        ]
        for put in puts:
            put.wait().check()
        yield


def fragments(node, namespace, lengths):
    stored, whole = set(keys_on(node, namespace)), 0
    for prompt, blocks in enumerate(lengths):
        for unit in zip(
            *(each_key(keys_of(prompt, s, blocks)) for s in range(SHARDS)), strict=True
        ):
            if not stored.issuperset(unit):
                break
            whole += SHARDS
    return (len(stored) - whole) / len(stored)


@pytest.fixture
def folder(tmp_path):
    """In memory if there is room. A drive that stalls leaves fragments until the node needs their
    space, which stalled_device_test.cc covers."""
    with folder_in_memory(tmp_path) as path:
        yield str(path)


def delay_learning(namespace):
    """The node learns from these lookups first, and slowly, because they come so fast."""
    for lookup in range(120):
        namespace.lookup(random.Random(lookup).randbytes(32 * 500)).wait().check()


@pytest.mark.parametrize(
    ("policy", "counted", "is_busy"),
    [
        ("learned", True, False),
        ("learned", True, True),
        ("lru", True, False),
        ("lru", True, True),
        ("lru", False, False),
    ],
)
@pytest.mark.parametrize("has_nvme", [False, True])
def test_a_full_node_has_no_fragments(folder, has_nvme, policy, counted, is_busy):
    disk = ("--data-directory", folder, "--nvme-bytes", "64MiB") if has_nvme else ()
    lengths = [random.Random(prompt).randint(4, 20) for prompt in range(60)]
    with (
        LocalNode("--dram-bytes", "8MiB", "--policy", policy, *disk) as node,
        terrace.Client(node.endpoint, deadline=30) as client,
    ):
        namespace = client.namespace("kv", terrace.Fingerprint("model", tokens_per_chunk=256))
        for first in range(0, len(lengths), 2):
            if is_busy and first == len(lengths) - 6:
                delay_learning(namespace)
            running = [serve(client, namespace, i, lengths[i], counted) for i in (first, first + 1)]
            while running := [each for each in running if next(each, "ended") is None]:
                pass
        assert scrape(node.metrics_port).total("terrace_storage_puts_refused_total") == 0
        assert len(keys_on(node, namespace)) < SHARDS * sum(lengths) / 2
        if not counted:
            assert fragments(node, namespace, lengths) > 0
        else:
            until(lambda: fragments(node, namespace, lengths) == 0, "no fragment is left")
