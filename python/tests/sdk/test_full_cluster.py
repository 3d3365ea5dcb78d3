"""Real nodes and a controller whose caches are full, or of which one is slow. An engine looks up
with one client and loads with another, as vLLM's scheduler and worker do."""

import contextlib
import hashlib
import json
import subprocess
import threading
import time

import pytest
import terrace
from several_nodes import each_key, until
from terrace import programs
from terrace.local_node import LocalNode

BLOCKS = 8  # of a conversation


class Cluster(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.controller = self.enter_context(LocalNode(program="terrace-controller"))
        self.nodes = []

    def add(self, *options, dram="8MiB", own_host=False):
        joins = ("--join", self.controller.endpoint, "--node-id", f"n{len(self.nodes)}")
        node = LocalNode("--dram-bytes", dram, f"--shm={str(own_host).lower()}", *joins, *options)
        self.callback(node.kill)
        self.nodes.append(node)
        return node

    def client(self):
        first = next(node for node in self.nodes if node.running)
        client = self.enter_context(terrace.Client(first.endpoint, node_patience=10))
        running = sum(node.running for node in self.nodes)
        until(lambda: sum(node.up for node in client.nodes()) == running, "all nodes are up")
        return client

    def terrace(self, *arguments):
        command = [programs.path_of("terrace"), "--node", self.nodes[0].endpoint, "--json"]
        done = subprocess.run([*command, *arguments], capture_output=True, check=False)
        return json.loads(done.stdout)


class Engine:
    def __init__(self, cluster, block_bytes=12288, deadline=30):
        self.size, self.deadline = block_bytes, deadline
        self.scheduler, self.worker = (
            cluster.client().namespace("chat", terrace.Fingerprint("any", tokens_per_chunk=16))
            for _ in range(2)
        )

    def block(self, key):
        return hashlib.sha256(key).digest() * (self.size // 32)

    def request(self, chat, store=True, retention=None):
        """Returns the blocks of the hit."""
        packed = self.worker.raw_keys([b"%d.%d" % (chat, i) for i in range(BLOCKS)])
        keys, parts = each_key(packed), [terrace.Part(self.scheduler, packed)]
        found = self.scheduler.client.lookup_prompt(parts, deadline=30).wait()
        hit = [*map(bool, found.codes), True].index(True)
        if hit:
            buffers = [bytearray(self.size) for _ in range(hit)]
            options = {"place": found.place, "deadline": self.deadline}
            loaded = self.worker.fetch(packed[: 32 * hit], buffers, **options).wait()
            hit = [*map(bool, loaded.codes), True].index(True)
            assert buffers[:hit] == [self.block(key) for key in keys[:hit]]
        if store and hit < BLOCKS:
            blocks = [self.block(key) for key in keys[hit:]]
            parent = keys[hit - 1] if hit else None
            options = {"place": found.place, "parent": parent, "retention": retention}
            self.worker.put(packed[32 * hit :], blocks, deadline=30, **options).wait()
        return hit

    def turn(self, chats, **options):
        return sum(self.request(chat, **options) for chat in chats) / (BLOCKS * len(chats))


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


def test_a_busy_host_uses_the_memory_of_idle_ones(cluster):
    """A node has room for 64 conversations."""
    for i in range(4):
        cluster.add(own_host=i == 0)
    engine = Engine(cluster)
    engine.turn(range(40))
    used = [node["used_bytes"] for node in cluster.terrace("cluster", "status")["nodes"]]
    assert used[0] > 0 == sum(used[1:])
    engine.turn(range(40, 200))
    assert engine.turn(range(200)) >= 0.95


def test_a_drain_fills_the_new_node_of_a_full_cluster(cluster):
    for _ in range(3):
        cluster.add()
    engine, chats = Engine(cluster), range(220)
    engine.turn(chats)
    before = engine.turn(chats, store=False)
    assert 0.5 < before < 0.95
    cluster.add()
    cluster.client()
    assert cluster.terrace("cluster", "drain", "n1")["ok"]
    cluster.nodes[1].kill()
    assert engine.turn(chats, store=False) >= 0.95 * before


def test_conversations_leave_a_slow_node(cluster, tmp_path):
    config = tmp_path / "slow.toml"
    config.write_text('[[tenant]]\nname = "default"\nbytes_per_s_max = "1MiB"\n')
    for options in ((), (), ("--config", str(config))):
        cluster.add(*options, dram="256MiB")
    engine, chats = Engine(cluster, block_bytes=384 << 10, deadline=1), range(12)
    engine.turn(chats)
    assert engine.turn(chats) < 0.9
    status = cluster.terrace("cluster", "status")
    assert status["nodes"][2]["late_loads"] >= 2
    time.sleep(3)  # users type, while the blocks that did arrive are copied
    assert engine.turn(chats) >= 0.95
    until(
        lambda: "n2 delivers too slowly" in str(cluster.terrace("cluster", "status")), "a problem"
    )


def test_copies_of_readers_bring_nothing_back(cluster):
    cluster.add()
    cluster.add()
    chats = range(50)
    writer = Engine(cluster)
    writer.turn(chats[::2], retention=terrace.Retention(cache_salt="pepper \N{HOT PEPPER}"))
    writer.turn(chats[1::2], retention=terrace.Retention(cache_salt="other"))
    cluster.add(own_host=True)  # its engine copies what it reads
    reader, stop = Engine(cluster), threading.Event()

    def read():
        while not stop.is_set():
            reader.turn(chats, store=False)

    thread = threading.Thread(target=read)
    thread.start()
    try:
        until(lambda: reader.scheduler.client.statistics()["bytes_copied"] > 0, "a copy")
        purged = cluster.terrace("purge", "--cache-salt", "pepper \N{HOT PEPPER}", "--yes")
        assert purged["ok"]
        assert writer.turn(chats[::2], store=False) == 0
    finally:
        stop.set()
        thread.join()
    assert writer.turn(chats[::2], store=False) == 0
    assert writer.turn(chats[1::2], store=False) == 1


def test_a_purge_removes_the_index_entries_of_its_namespace(tmp_path):
    options = ("--dram-bytes", "8MiB", "--data-directory", str(tmp_path), "--nvme-bytes", "8MiB")
    with LocalNode(*options) as node, terrace.Client(node.endpoint) as client:
        index = client.index()
        for name in ("gone", "kept", ""):
            entry = terrace.IndexEntry(1, (1, 0), data=f"text of {name};".encode())
            index.add(b"scope " + name.encode(), [entry], namespace=name)
        node.restart()
        command = [programs.path_of("terrace"), "--node", node.endpoint, "purge", "--json", "--yes"]
        said = subprocess.check_output([*command, "--namespace", "gone", "--overwrite"])
        assert [json.loads(said)[name] for name in ("index_entries", "unowned_scopes")] == [1, 1]
        files = b"".join(path.read_bytes() for path in (tmp_path / "vectors").iterdir())
        assert (b"text of gone" in files, b"text of kept" in files) == (False, True)
        node.restart()
        assert json.loads(subprocess.check_output(command))["index_entries"] == 2
