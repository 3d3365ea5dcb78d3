"""Real nodes that share a directory. tests/store/shared has the faults at exact moments."""

import concurrent.futures
import contextlib
import itertools
import json
import random
import subprocess
import threading

import pytest
import terrace
from cluster_rig import BLOCKS, Cluster, Engine
from sharded_engine import SHARDS, ShardedEngine, prompt_of
from shared_media import Directory
from support.metrics import scrape
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode

OBJECT_BYTES = 16 << 10
RUNS = 16
FINGERPRINT = terrace.Fingerprint("any", tokens_per_chunk=16)


@pytest.fixture
def medium(tmp_path):
    return Directory(tmp_path)


def options_of(medium):
    return *medium.options, "--shared-bytes-max", "4GiB", "--shared-list-period-ms", "200"


@contextlib.contextmanager
def host(medium, *options):
    with (
        LocalNode(*options_of(medium), "--dram-bytes", "64MiB", *options) as node,
        ShardedEngine(node.endpoint, OBJECT_BYTES, RUNS) as engine,
    ):
        yield node, engine


def count(node, name):
    return scrape(node.metrics_port).total(f"terrace_storage_shared_{name}_total")


def cli(node, *arguments):
    command = [programs.path_of("terrace"), "--node", node.endpoint, "--json", *arguments]
    return json.loads(subprocess.run(command, capture_output=True, check=False).stdout)


def test_a_new_host_hits_a_paused_conversation_with_one_read(medium):
    prompt = prompt_of("chat", RUNS)
    with host(medium) as (node, engine):
        engine.save(prompt)
        until(lambda: count(node, "publishes") == SHARDS * RUNS, "the pause publishes it")
        until(lambda: any(name.startswith("manifests/") for name in medium.sizes()), "a manifest")
        node.kill()
    with host(medium) as (node, engine):
        until(lambda: engine.stored_runs(prompt) == RUNS, "the node has read the manifest")
        assert engine.load(prompt) == RUNS
        assert (count(node, "hits"), count(node, "ranges_read")) == (SHARDS * RUNS, 1)


def test_a_repeated_lookup_prefers_the_memory_of_another_node(medium):
    with Cluster() as cluster:
        cluster.add(*options_of(medium))
        Engine(cluster).request(1, durability="shared")
        own = cluster.add(*options_of(medium), own_host=True)
        engine = Engine(cluster)
        engine.look_up(1)  # opens the namespace on both nodes
        listings = count(own, "listings")
        until(lambda: count(own, "listings") > listings + 1, "the own node knows the copies")
        namespace = Engine(cluster).scheduler
        parts = [terrace.Part(namespace, engine.keys(1))]
        found = namespace.client.lookup_prompt(parts, counted=False, deadline=30).wait()
        assert [info.tiers[0] for info in found.infos] == ["dram"] * BLOCKS


def test_a_draining_node_publishes_objects_of_no_prompt(medium):
    names = [b"%d" % number for number in range(50)]
    with Cluster() as cluster:
        node = cluster.add(*options_of(medium))
        cluster.add()
        cluster.client()
        with terrace.Client(node.endpoint) as client:
            files = client.namespace("files", FINGERPRINT)
            files.put(files.raw_keys(names), names).wait().check()
        assert count(node, "publishes") == 0
        assert cluster.terrace("cluster", "drain", "n0")["ok"]
        with LocalNode(*options_of(medium)) as new, terrace.Client(new.endpoint) as client:
            files = client.namespace("files", FINGERPRINT)
            keys = files.raw_keys(names)
            until(lambda: not any(files.lookup(keys).wait().codes), "the new node finds all")
            fetched = [bytearray(len(name)) for name in names]
            files.fetch(keys, fetched).wait().check()
            assert fetched == names


def test_the_last_node_drains_into_the_tier(medium, tmp_path_factory):
    drive = "--data-directory", str(tmp_path_factory.mktemp("node")), "--nvme-bytes", "256MiB"
    # They take more than one step of the node's scan.
    batches = [[b"%d %d" % (batch, number) for number in range(500)] for batch in range(20)]
    with Cluster() as cluster:
        late_manifests = "--shared-list-period-ms", "60000"
        node = cluster.add(*options_of(medium), *drive, *late_manifests, "--dram-bytes", "256MiB")
        cluster.client()
        with terrace.Client(node.endpoint) as client:
            files = client.namespace("files", FINGERPRINT)
            for names in batches:
                files.put(files.raw_keys(names), names).wait().check()
        assert count(node, "publishes") == 0
        report = cluster.terrace("cluster", "drain", "n0")
        assert report["ok"], report
        assert report["shared_tier"]["left"] == 0
        assert count(node, "publishes") == sum(map(len, batches))
        node.kill()
    with LocalNode(*options_of(medium)) as new, terrace.Client(new.endpoint) as client:
        files = client.namespace("files", FINGERPRINT)
        for keys in map(files.raw_keys, batches):
            until(lambda keys=keys: not any(files.lookup(keys).wait().codes), "it finds all")


def test_a_drain_counts_what_a_small_tier_has_evicted(medium):
    names = [b"%d" % number for number in range(400)]
    with Cluster() as cluster:
        sizes = "--shared-bytes-max", "16MiB", "--dram-bytes", "256MiB"
        node = cluster.add(*options_of(medium), *sizes)
        cluster.client()
        with terrace.Client(node.endpoint) as client:
            files = client.namespace("files", FINGERPRINT)
            files.put(files.raw_keys(names), [bytes(64 << 10)] * len(names)).wait().check()
        left = cluster.terrace("cluster", "drain", "n0")["shared_tier"]["left"]
    assert len(names) > left >= len(names) - (17 << 20) // (64 << 10)


def test_all_nodes_drain_at_once_while_an_engine_saves(medium):
    prompts = [prompt_of(f"chat {number}", RUNS) for number in range(6)]
    with Cluster() as cluster, concurrent.futures.ThreadPoolExecutor() as pool:
        nodes = [cluster.add(*options_of(medium), "--dram-bytes", "256MiB") for _ in range(3)]
        cluster.client()
        with ShardedEngine(nodes[0].endpoint, OBJECT_BYTES, RUNS) as engine:
            for prompt in prompts:
                engine.save(prompt)
            drains = [pool.submit(cluster.terrace, "cluster", "drain", f"n{n}") for n in range(3)]
            for number in itertools.count():
                later = prompt_of(f"later {number}", 1)
                engine.save(later)
                if not concurrent.futures.wait(drains, timeout=0.05).not_done:
                    break
            assert all(drain.result()["ok"] for drain in drains), [each.result() for each in drains]
        with host(medium) as (_, engine):
            until(lambda: engine.stored_runs(later) == 1, "the last save is published too")
            assert [engine.stored_runs(prompt) for prompt in prompts] == [RUNS] * len(prompts)


@pytest.mark.parametrize("is_last", [True, False])
def test_a_drain_reports_a_tier_that_refuses_its_files(medium, is_last):
    with Cluster() as cluster:
        node = cluster.add(*options_of(medium))
        if not is_last:
            cluster.add()
        cluster.client()
        with terrace.Client(node.endpoint) as client:
            files = client.namespace("files", FINGERPRINT)
            files.put(files.raw_keys([b"name"]), [b"value"]).wait().check()
        unmounted = medium.path.with_name("unmounted")
        medium.path.rename(unmounted)
        medium.path.touch()
        report = cluster.terrace("cluster", "drain", "n0")
        assert (report["ok"], "error" in report["shared_tier"]) == (not is_last, True), report
        medium.path.unlink()
        unmounted.rename(medium.path)
        assert "error" not in cluster.terrace("cluster", "drain", "n0")["shared_tier"]
        assert count(node, "publishes") == 1


def test_a_prefetch_teaches_the_client_the_speed_of_the_tier(medium):
    names = [b"%d" % number for number in range(32)]
    with LocalNode(*options_of(medium)) as node, terrace.Client(node.endpoint) as client:
        files = client.namespace("files", FINGERPRINT)
        values = [bytes(1 << 20)] * len(names)
        files.put(files.raw_keys(names), values, durability="shared").wait().check()
    with LocalNode(*options_of(medium)) as node, terrace.Client(node.endpoint) as client:
        files = client.namespace("files", FINGERPRINT)
        keys = files.raw_keys(names)
        until(lambda: not any(files.lookup(keys).wait().codes), "the node finds all")
        assert b" shared " not in client.rates()
        files.prefetch(keys, deadline=30).wait().check()
        until(lambda: b" shared " in client.rates(), "the client has a rate", details=client.rates)


def test_a_model_with_shared_copies_retires_and_hits_when_it_returns(medium):
    def open_model(client, number):
        model = terrace.Fingerprint("llama", weights_digest=f"{number:064x}", tokens_per_chunk=16)
        return client.namespace(f"blocks-{number}", model)

    key = bytes(32)
    with LocalNode(*options_of(medium), "--namespaces-per-tenant-max", "4") as node:
        for number in range(1, 13):
            with terrace.Client(node.endpoint) as client:
                open_model(client, number).put(key, [b"kv"], durability="shared").wait().check()
        assert scrape(node.metrics_port).total("terrace_server_namespaces_dropped_total") == 8
        with terrace.Client(node.endpoint) as client:
            first = open_model(client, 1)
            until(lambda: not any(first.lookup(key).wait().codes), "the node finds the copy")
            fetched = bytearray(2)
            first.fetch(key, [fetched]).wait().check()
            assert fetched == b"kv"


@pytest.mark.parametrize("seed", range(3))
def test_kills_among_publishes_and_purges_lose_nothing_and_revive_nothing(medium, seed):
    draw = random.Random(seed)
    numbers = itertools.count()
    kept, purged = [], []
    for _ in range(4):
        with host(medium) as (node, engine):
            killer = threading.Timer(draw.uniform(0.3, 0.8), node.process.kill)
            killer.start()
            while node.running:
                session = f"user-{next(numbers)}"
                prompt = prompt_of(session, 2)
                if not engine.save(prompt, durability="shared", session=session):
                    break
                if draw.random() < 0.8:
                    kept.append(prompt)
                elif cli(node, "purge", "--session", session, "--yes")["ok"]:
                    purged.append(prompt)
            killer.join()
    assert kept
    with host(medium) as (node, engine):
        until(lambda: all(engine.stored_runs(each) == 2 for each in kept), "all are found")
        assert [engine.load(each) for each in kept] == [2] * len(kept)
        assert [engine.load(each) for each in purged] == [0] * len(purged)
