"""PlannedLoad and document chunks through the C interface, on a real node."""

import ctypes
import gc

import pytest
import terrace
from several_nodes import alone, options_for, running
from support.waiting import until

BLOCKS, BLOCK_BYTES = 10, 1024
MODEL = terrace.Fingerprint("any", tokens_per_chunk=4, layers=[terrace.Layer.opaque(256)])


def plane_in(memory, layer=0):
    size = len(memory) // BLOCKS
    return terrace.Plane(
        ctypes.addressof(ctypes.c_char.from_buffer(memory)), size, size, BLOCKS, layer
    )


@pytest.fixture
def client(node):
    with terrace.Client(node.endpoint, device="test:1") as client:
        yield client


def test_the_engine_computes_the_gap_and_the_client_loads_the_rest(client):
    namespace, memory = client.namespace("planned", MODEL), bytearray(BLOCKS * BLOCK_BYTES)
    keys, pool = namespace.prefix_keys(range(4 * BLOCKS)), terrace.Pool([plane_in(memory)])
    for i in set(range(BLOCKS)) - {4}:
        memory[:BLOCK_BYTES] = bytes([i + 1]) * BLOCK_BYTES
        namespace.put_blocks(keys[32 * i :][:32], pool, [0]).wait().check()
    memory[:BLOCK_BYTES] = bytes(BLOCK_BYTES)
    client.report_compute(4 * BLOCKS, 1000)
    found = namespace.lookup(keys).wait()
    assert namespace.estimate(keys, [found]).load == 4
    assert terrace.PlannedLoad.estimate(namespace, keys, found).load == BLOCKS
    blocks = terrace.Blocks(namespace, pool, keys, range(BLOCKS))
    computed = []
    with terrace.PlannedLoad(blocks, found, ready=1) as load:
        while (step := load.poll()).kind != "done":
            assert client.poll() == []
            computed += range(step.first, step.end)
    assert (step.first, computed, load.finish().loaded, load.finish().error) == (BLOCKS, [4], 8, "")
    assert list(memory[::BLOCK_BYTES]) == [0, 2, 3, 4, 0, 6, 7, 8, 9, 10]
    with pytest.raises(ValueError, match="finished"):
        load.poll()
    with pytest.raises(ValueError, match="results of 3 keys for 10 keys"):
        terrace.PlannedLoad(blocks, found.first(3))
    forgotten = terrace.PlannedLoad(blocks, found)
    forgotten.poll()
    client.close()
    del forgotten
    gc.collect()


def test_a_frozen_node_costs_only_its_own_chunks():
    memory = bytearray(BLOCKS * BLOCK_BYTES)
    pool = terrace.Pool([plane_in(memory)])
    with (
        running(2) as nodes,
        terrace.Client(**options_for(nodes), device="cpu", copy_buffer_bytes=0) as client,
    ):
        namespace = client.namespace("planned", MODEL)
        keys = namespace.prefix_keys(range(4 * BLOCKS))
        for node, some in zip(nodes, (keys[: 5 * 32], keys[5 * 32 :]), strict=True):
            with alone(node, namespace) as there:
                there.put_blocks(some, pool, range(5)).wait().check()
        client.report_compute(4 * BLOCKS, 20)
        found = namespace.lookup(keys).wait()
        nodes[1].freeze()
        with terrace.PlannedLoad(
            terrace.Blocks(namespace, pool, keys, range(BLOCKS)), found
        ) as load:
            until(lambda: load.poll().kind == "done", "the load ends", pause=0.01)
        assert load.finish().loaded == 5


def test_a_document_comes_back_with_its_token_ids(client):
    documents = client.documents("documents", MODEL)
    name = terrace.DocumentId.root([1, 2]).then([3, 4])
    assert name.digest.hex().startswith("49813b8a6a8d481a")  # as in client/document_keys_test.cc
    assert name.then([5]).quality == "exact"
    assert name.then([5], "approximate").then([6]).quality == "approximate"
    kv, ids = bytearray(b"k" * BLOCKS * BLOCK_BYTES), bytearray(range(BLOCKS * 16))
    pool = terrace.Pool([plane_in(kv), plane_in(ids, 1)])
    keys = documents.keys(name.then([5, 6, 7, 8, 9]))
    client.save_blocks([terrace.Blocks(documents, pool, keys, [0, 1])]).wait().check()
    client.load_blocks([terrace.Blocks(documents, pool, keys, [4, 5])]).wait().check()
    assert ids[64:96] == bytes(range(32))
