"""Named blocks through Python and the C interface, against the calls that take keys."""

import random

import pytest
import terrace
from cluster_rig import Cluster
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
    ("runs", "tail", "stays"),
    [(3, 0, True), (3, 1, True), (3, 3, True), (0, 3, False), (1, 1, False)],
)
def test_the_stored_share_of_the_whole_prompt_decides_whether_it_stays(runs, tail, stays):
    names = [b"block %d" % number for number in range(BLOCKS)]
    stored = runs * RUN + tail
    objects = terrace.Names.of(names[RUN - 1 : runs * RUN : RUN] + names[runs * RUN : stored])
    memory = bytearray(BLOCKS * BLOCK)

    def open_on(cluster):
        client = cluster.client(device="cpu")
        ns = client.namespace("named", MODEL)
        ns.open_runs(RUN)
        return client, shards_over(ns, [memory])

    with Cluster() as cluster:
        cluster.add()
        writer, shards = open_on(cluster)
        blocks = terrace.NamedBlocks(shards, objects, [RUN] * runs + [0] * tail, range(stored))
        writer.save_named([blocks], deadline=30).wait().check()
        cluster.add(own_host=True)
        reader, shards = open_on(cluster)
        part = terrace.NamedPart(shards, terrace.Names.of(names))
        found = reader.lookup_named([part], deadline=30).wait()
        nodes = {node.id: node.node_id for node in reader.nodes()}
    assert list(found.codes).count(Status.OK) == stored
    assert nodes[int.from_bytes(found.place[:8], "little")] == ("n0" if stays else "n1")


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
