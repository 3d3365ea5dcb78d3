"""Real nodes and a controller whose caches are full, or of which one is slow. An engine looks up
with one client and loads with another, as vLLM's scheduler and worker do."""

import json
import subprocess
import threading
import time

import pytest
import terrace
from cluster_rig import Cluster, Engine
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode

pytestmark = pytest.mark.thorough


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


@pytest.mark.parametrize("has_engine", [False, True])
def test_a_node_that_joins_six_full_ones_takes_two_sevenths_at_most(cluster, has_engine):
    """An engine on a full host may send it a seventh, because its own host adds another one."""
    for i in range(6):
        cluster.add(own_host=has_engine and i == 0)
    engine = Engine(cluster, block_bytes=3072)
    engine.turn(range(2200))
    assert engine.turn(range(2200), store=False) < 0.9
    cluster.add()
    engine, chats = Engine(cluster, block_bytes=3072), range(3000, 3700)
    engine.turn(chats)
    share = sum(engine.home_of(chat) == "n6" for chat in chats) / len(chats)
    print(f"the new node has {share:.3f} of the new conversations")
    assert 0.08 < share <= (1 if has_engine else 2) / 7
    engine.turn(range(4000, 6500))
    new = cluster.terrace("cluster", "status")["nodes"][6]
    assert new["used_bytes"] > 0.8 * new["capacity_bytes"]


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
    cause = "n2 has late loads, because a tenant is at its bytes_per_s_max"
    until(lambda: cause in str(cluster.terrace("cluster", "status")), "a problem")


def test_copies_of_readers_bring_nothing_back(cluster):
    cluster.add()
    cluster.add()
    chats = range(50)
    writer = Engine(cluster)
    writer.turn(chats[::2], retention=terrace.Retention(cache_salt="pepper \N{HOT PEPPER}"))
    writer.turn(chats[1::2], retention=terrace.Retention(cache_salt="other"))
    for chat in chats:
        writer.share(chat)
    cluster.add(own_host=True)  # its engine copies the shared prefixes that it reads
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
