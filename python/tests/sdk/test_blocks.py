"""Loads and saves of blocks on a device, and retention, through Python and the C interface."""

import json
import random
import subprocess

import pytest
import terrace
from support.waiting import until
from terrace import Status, programs
from terrace.buffers import Held

LAYERS, BLOCK, BLOCKS = 3, 1024, 2000
MODEL = terrace.Fingerprint(
    model_id="blocks", tokens_per_chunk=16, layers=[terrace.Layer.opaque(BLOCK // 16)] * LAYERS
)


def pool_over(memory):
    address, _ = Held().address_of(memory, writable=True)
    return terrace.Pool(
        [
            terrace.Plane(address + n * BLOCK, LAYERS * BLOCK, BLOCK, BLOCKS, n)
            for n in range(LAYERS)
        ]
    )


@pytest.mark.parametrize("device", ["cpu", "test:2"])
def test_more_keys_than_a_request_takes_go_through_a_small_ring(own_node, device):
    half = BLOCKS // 2 * LAYERS * BLOCK
    memory = bytearray(random.Random(1).randbytes(half) + bytes(half))
    pool = pool_over(memory)
    with terrace.Client(
        own_node.endpoint, device=device, load_ring_bytes=64 << 10, save_ring_bytes=half
    ) as client:
        ns = client.namespace("blocks", MODEL)
        keys = ns.raw_keys([b"%d" % i for i in range(BLOCKS // 2)])
        save = client.save_blocks([terrace.Blocks(ns, pool, keys, range(BLOCKS // 2))])
        assert save.wait().check().bytes == half
        assert save.gathered
        second_half = terrace.Blocks(ns, pool, keys, range(BLOCKS // 2, BLOCKS))
        load = client.load_blocks([second_half])
        assert list(load.wait().check().codes) == [Status.OK] * (BLOCKS // 2)
        assert memory[:half] == memory[half:]
        assert client.statistics()["gathers"] == 1

        def viewed():
            before = client.statistics()["bytes_from_views"]
            memory[half:] = bytes(half)
            client.load_blocks([second_half]).wait().check()
            assert memory[:half] == memory[half:]
            return client.statistics()["bytes_from_views"] - before

        until(lambda: viewed() == half, "the slabs are pinned")


@pytest.mark.parametrize("path", ["shm", "tcp"])
def test_a_raw_object_is_its_blocks_one_after_the_other(own_node, path):
    size, memory = LAYERS * BLOCK, bytearray(random.Random(2).randbytes(BLOCKS * LAYERS * BLOCK))
    pool, fetched = pool_over(memory), bytearray(2 * size)
    with terrace.Client(own_node.endpoint, device="cpu", data_path=path) as client:
        ns = client.namespace("raw", terrace.Fingerprint(model_id="raw"))
        saved, put = ns.raw_keys([b"saved"]), ns.raw_keys([b"put"])
        client.save_blocks([terrace.Blocks(ns, pool, saved, [1, 0])]).wait().check()
        ns.fetch(saved, [fetched]).wait().check()
        assert fetched == memory[size : 2 * size] + memory[:size]
        ns.put(put, [fetched], sections=4).wait().check()
        for key, first in ((saved, 2), (put, 4)):
            client.load_blocks([terrace.Blocks(ns, pool, key, [first, first + 1])]).wait().check()
            assert memory[first * size : (first + 2) * size] == fetched
        too_many = client.load_blocks([terrace.Blocks(ns, pool, saved, [7, 8, 9])])
        assert too_many.wait().status is Status.OUT_OF_RANGE


def test_a_device_that_is_missing_is_named(node, client):
    with pytest.raises(terrace.Error, match="one of cpu, cuda:N"):
        terrace.Client(node.endpoint, device="tpu")
    with pytest.raises(terrace.Error, match="UNAVAILABLE: cuda:999"):
        terrace.Client(node.endpoint, device="cuda:999")
    ns, memory = client.namespace("blocks", MODEL), bytearray(BLOCKS * LAYERS * BLOCK)
    with pytest.raises(terrace.Error, match="has no device"):
        client.load_blocks([terrace.Blocks(ns, pool_over(memory), bytes(32), [0])])


def test_a_large_state_is_a_plane():
    layer = terrace.Layer.opaque(1_085_440)
    assert layer.kv_heads * layer.head_dim == 1_085_440


def test_retention_reaches_the_node(node, client):
    ns = client.namespace("worth", terrace.Fingerprint(model_id="any"))
    short, kept = ns.raw_keys([b"short"]), ns.raw_keys([b"kept"])
    worth = terrace.Retention(priority="high", pin=True, session="s1", type="system", turn=3)
    ns.put(kept, [b"1"], names=[b"kept"], retention=worth).wait().check()
    ns.put(short, [b"2"], retention=terrace.Retention(ttl=0.5)).wait().check()
    command = ["--node", node.endpoint, "explain", "--namespace", "worth", "kept", "--json"]
    said = subprocess.run([programs.path_of("terrace"), *command], capture_output=True, check=True)
    shown = json.loads(said.stdout)["nodes"][0]
    assert {name: shown[name] for name in ("priority", "pinned", "session", "type", "turn")} == {
        "priority": "high", "pinned": True, "session": "s1", "type": "system", "turn": 3,
    }  # fmt: skip
    until(
        lambda: ns.lookup(short).wait().codes[0] != terrace.Status.OK,
        "the block has expired",
        10,
        pause=0.1,
    )


@pytest.mark.parametrize(
    "wrong", [{"priority": "top"}, {"ttl": -1}, {"ttl": float("nan")}, {"pin": 1}, {"type": "é"}]
)
def test_a_wrong_retention_names_its_field(wrong):
    with pytest.raises(ValueError, match=f"{next(iter(wrong))} is"):
        terrace.Retention(**wrong)
