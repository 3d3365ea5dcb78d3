"""Adapters over RDMA. Needs devices: tools/check-rdma has software ones in a virtual machine."""

import ctypes
import json
import mmap
import os
import pathlib
import subprocess
import time
import types

import pytest
import rdma_links
import stand_in
import terrace
from engines.lmcache.test_lmcache_connector import Driver
from sdk.test_load_progress import ratio_after_ten_loads
from support.waiting import until
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.options import read_options
from terrace.engines.lmcache import TerraceConnector
from terrace.local_node import LocalNode

pytestmark = pytest.mark.skipif(
    not any(pathlib.Path("/sys/class/infiniband").glob("*")), reason="no RDMA device"
)
BYTES = 100_000


def make_plugin(node, l1_memory_desc):
    """As the factory of LMCache, in whose arguments the adapter finds the memory."""
    return Driver(node.endpoint, data_path="rdma")


def test_an_adapter_moves_the_engines_memory_and_no_other():
    memory = mmap.mmap(-1, 2 * BYTES)
    address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
    stored, loaded = memoryview(memory)[:BYTES], memoryview(memory)[BYTES:]
    stored[:] = os.urandom(BYTES)
    with LocalNode("--rdma", "true", "--shm", "false", "--dram-bytes", "64MiB") as node:
        driver = make_plugin(node, types.SimpleNamespace(ptr=address, size=len(memory)))
        assert driver.set(["key"], [stored])[:2] == (True, [True])
        assert driver.get(["key"], [loaded])[:2] == (True, [True])
        assert loaded == stored
        assert rdma_links.metric(node, "transport_sent_bytes_total") >= BYTES
        assert driver.get(["key"], [bytearray(BYTES)])[1] == [False], "only RDMA would refuse it"
        driver.connector.close()


def test_without_the_engines_memory_the_start_fails():
    with (
        LocalNode("--rdma", "true", "--shm", "false", "--dram-bytes", "64MiB") as node,
        pytest.raises(ValueError, match="needs the memory"),
    ):
        TerraceConnector(endpoints=node.endpoint, data_path="rdma")


@rdma_links.needs_two_cables
@pytest.mark.parametrize(
    ("device", "fault"),
    [("cpu", each) for each in rdma_links.FAULTS]
    + [("cuda:0", each) for each in rdma_links.FAULTS[1:] if stand_in.BUILT],
)
def test_a_worker_of_vllm_loads_layer_by_layer(device, fault):
    """The calls of the connector's worker. test_vllm_rdma.py has the whole engine."""
    driver = stand_in.load() if device == "cuda:0" else None
    layers, blocks, block = 8, 16, 32 << 10
    plane = blocks * block
    stored, loaded = bytearray(os.urandom(layers * plane)), bytearray(layers * plane)
    model = terrace.Fingerprint(
        model_id="links", tokens_per_chunk=16, layers=[terrace.Layer.opaque(block // 16)] * layers
    )
    rings = {"device": device, "load_ring_bytes": 16 << 20, "save_ring_bytes": 16 << 20}
    with (
        rdma_links.links_with(fault) as links,
        terrace.Client(links.node.endpoint, deadline=60, **rings, **rdma_links.OVER_RDMA) as client,
    ):
        if driver:
            driver.stand_in_set(b"guard=1")
        namespace = client.namespace("blocks", model)
        keys = namespace.prefix_keys(range(16 * blocks))

        def batch(memory):
            at = ctypes.addressof(ctypes.c_char.from_buffer(memory))
            planes = [terrace.Plane(at + n * plane, block, block, blocks, n) for n in range(layers)]
            return [terrace.Blocks(namespace, terrace.Pool(planes), keys, range(blocks))]

        client.save_blocks(batch(stored)).wait().check()
        links.before_load()
        load = client.load_blocks(batch(loaded), by_layer=True)
        for layer in range(layers):
            load.wait_layer(layer, 60)
            ready = slice((layer + 1) * plane)
            assert loaded[ready] == stored[ready], layer
            if layer == 0:
                links.after_first_layer(load, layers)
        links.check_load(load.wait().check().bytes)
        assert client.statistics()["bytes_gpu_direct"] == (2 * len(stored) if driver else 0)


@pytest.mark.timed
def test_ten_loads_show_their_rate():
    with (
        LocalNode("--rdma", "true", "--shm", "false", "--dram-bytes", "128MiB") as node,
        terrace.Client(node.endpoint, deadline=60, device="cpu", **rdma_links.OVER_RDMA) as client,
    ):
        assert 0.7 < ratio_after_ten_loads(client, 256 << 10) < 1.3
        assert [each.data_path for each in client.nodes()] == ["rdma"]


def test_the_doctor_wants_unlimited_locked_memory_for_cards(tmp_path):
    as_in_a_container = ("setpriv", "--bounding-set", "-ipc_lock", "prlimit")
    with LocalNode("--dram-bytes", "8MiB") as node:
        doctor = ("--node", node.endpoint, "--json", "doctor", "--directory", tmp_path)
        for limit, verdict in ((64 << 30, "warn"), ("unlimited", "ok")):
            command = (
                *as_in_a_container,
                f"--memlock={limit}",
                terrace.programs.path_of("terrace"),
            )
            report = subprocess.run([*command, *doctor], capture_output=True, check=False).stdout
            (line,) = (each for each in json.loads(report)["checks"] if each["check"] == "memlock")
            assert line["verdict"] == verdict


def test_registration_may_take_longer_than_the_wait_for_a_node():
    memory = mmap.mmap(-1, 64 << 20)
    with (
        LocalNode("--rdma", "true", "--shm", "false", "--dram-bytes", "64MiB") as node,
        terrace.Client(node.endpoint, data_path="rdma", open_timeout=0.002) as client,
    ):
        began = time.monotonic()
        client.register(memory)
        assert time.monotonic() - began > 0.002


@pytest.mark.skipif(
    not pathlib.Path("/sys/class/infiniband/rxe3").exists(), reason="needs 4 devices"
)
def test_an_adapter_skips_a_card_that_drops_packets_and_takes_it_back() -> None:
    rule = ["pref", "5", "to", "192.168.77.1", "unreachable"]  # the address of rxe0
    with LocalNode(
        "--rdma", "--shm", "false", "--rdma-devices", "rxe1,rxe3", "--dram-bytes", "64MiB"
    ) as node:
        options = read_options(
            {
                "endpoints": node.endpoint,
                "data_path": "rdma",
                "rdma_devices": "rxe0,rxe2",
                "transport_options": {"rdma_path_retry_interval_ms": 100},
            }
        )
        subprocess.run(["ip", "rule", "add", *rule], check=True)
        try:
            client = EngineClient(options)
            assert client.statistics()["nodes_up"] == 1
            until(lambda: client.statistics()["rdma_paths_skipped"] >= 1, "a path is skipped", 10)
            counts = client.statistics()
            assert (counts["rdma_paths_up"], counts["rdma_paths_down"]) == (1, 1)
        finally:
            subprocess.run(["ip", "rule", "del", *rule], check=True)
        with client:
            until(lambda: client.statistics()["rdma_paths_up"] == 2, "both paths work", 10)
            counts = client.statistics()
            assert (counts["rdma_paths_restored"], counts["reconnects"]) == (1, 0)
