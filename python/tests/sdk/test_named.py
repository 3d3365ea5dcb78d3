"""Named blocks through Python and the C interface, against the calls that take keys."""

import random

import pytest
import terrace
from terrace import Status
from terrace.buffers import Held

BLOCK, BLOCKS, RUN = 1024, 20, 4
MODEL = terrace.Fingerprint(
    model_id="named", tokens_per_chunk=16, layers=[terrace.Layer.opaque(BLOCK // 16)]
)
NAMES = [b"block %d" % number for number in range(10)]
OBJECTS = terrace.Names.of([NAMES[3], NAMES[7], NAMES[8], NAMES[9]])  # two runs, two single blocks


@pytest.fixture
def client(own_node):
    with terrace.Client(own_node.endpoint, device="cpu") as client:
        yield client


def shards_over(ns, memories):
    addresses = (Held().address_of(memory, writable=True)[0] for memory in memories)
    pools = (terrace.Pool([terrace.Plane(each, BLOCK, BLOCK, BLOCKS, 0)]) for each in addresses)
    return terrace.Shards([terrace.Shard(ns, b"/%d" % n, pool) for n, pool in enumerate(pools)])


def test_a_block_is_there_if_all_its_shards_are(client):
    ns, half = client.namespace("named", MODEL), BLOCKS // 2 * BLOCK
    runs = ns.open_runs(RUN)
    memories = [bytearray(random.Random(n).randbytes(half) + bytes(half)) for n in range(2)]
    shards = shards_over(ns, memories)

    def blocks(ids):
        return [terrace.NamedBlocks(shards, OBJECTS, [RUN, RUN, 0, 0], ids, b"salt")]

    def found():
        part = terrace.NamedPart(shards, terrace.Names.of(NAMES), b"salt")
        return [code == Status.OK for code in client.lookup_named([part]).wait().codes]

    assert found() == [False] * 10
    assert client.save_named(blocks(range(10))).wait().check().bytes == 2 * half
    assert found() == [True] * 10
    assert list(client.load_named(blocks(range(10, 20))).wait().codes) == [Status.OK] * 10
    assert all(memory[:half] == memory[half:] for memory in memories)

    runs.erase(ns.raw_keys([NAMES[7] + b"salt/1"])).wait().check()
    assert found()[:8] == [True] * 4 + [False] * 4
    codes = client.load_named(blocks(range(10, 20))).wait().codes
    assert list(codes)[:8] == [Status.OK] * 4 + [Status.NOT_FOUND] * 4


@pytest.mark.parametrize(
    ("run_blocks", "ids"),
    [([RUN, RUN, 0], range(10)), ([RUN, RUN, 0, 0], range(9)), ([RUN, RUN, 0, 0], range(15, 25))],
)
def test_a_batch_whose_counts_do_not_fit_is_refused(client, run_blocks, ids):
    ns, memory = client.namespace("named", MODEL), bytearray(BLOCKS * BLOCK)
    ns.open_runs(RUN)
    batch = terrace.NamedBlocks(shards_over(ns, [memory]), OBJECTS, run_blocks, ids)
    with pytest.raises((ValueError, terrace.Error), match="block"):
        client.save_named([batch]).wait().check()
