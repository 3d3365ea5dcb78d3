"""What a purge leaves on the media of a real cluster, and what it costs. The oracle is a search of
all files, and of the memory files that hold the nodes' DRAM."""

import contextlib
import itertools
import os
import pathlib
import shutil
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import terrace
from cluster_rig import Cluster, Engine
from coded_pool import TOKENS, CodedPool, computed
from several_nodes import each_key
from support.ports import closed_address
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode

pytestmark = pytest.mark.thorough

SECRET = terrace.Retention(cache_salt="secret")
MARK = b"<purged-bytes-x>"
CHUNK = MARK * 3001  # it does not fill its last page


class Tiers(Cluster):
    """Each node has DRAM and two drives, and all have one shared tier."""

    def __init__(self, folder):
        super().__init__("--data-directory", str(folder / "controller"))
        self.folder = folder
        (folder / "shared").mkdir()

    def grow(self):
        own = self.folder / f"n{len(self.nodes)}"
        return self.add(
            *("--data-directory", str(own), "--data-file", f"{own}/a,{own}/b"),
            *("--nvme-bytes", "8MiB", "--checkpoint-write-delay-s", "0"),
            *("--shared-directory", str(self.folder / "shared"), "--shared-bytes-max", "1GiB"),
        )

    def media_with(self, marks):
        """The files that have one of these."""
        paths = [path for path in self.folder.rglob("*") if path.is_file()]
        for node in filter(lambda node: node.running, self.nodes):
            for fd in pathlib.Path(f"/proc/{node.process.pid}/fd").iterdir():
                with contextlib.suppress(FileNotFoundError):
                    paths += [fd] if "memfd:terrace-slab" in os.readlink(fd) else []
        found = []
        for path in paths:
            with contextlib.suppress(FileNotFoundError):
                content = path.read_bytes()
                found += [str(path)] if any(mark in content for mark in marks) else []
        return found

    def replace_controller(self):
        self.controller.kill()
        shutil.rmtree(self.folder / "controller")
        self.controller.start()

    def purge(self, *selection):
        return self.terrace("--timeout-ms", "4000", "purge", *selection, "--overwrite", "--yes")


@pytest.fixture
def tiers(tmp_path):
    with Tiers(tmp_path) as started:
        yield started


def save_every_kind(client, durability):
    """Returns bytes that only these objects have."""
    checkpoint = terrace.Retention(cache_salt="secret", type="checkpoint")
    plain = CodedPool(client, "model", 8, coded=False)
    plain.namespace.open_runs(4)
    plain.bits.view("S16")[:] = MARK
    for shard, retention in enumerate((SECRET, SECRET, checkpoint)):
        keys = plain.namespace.prefix_keys([len(durability)] * 2 * TOKENS, shard)
        plain.save(keys, plain.bits, durability, retention=retention).check()
    keys = plain.keys(8, durability)
    runs = [(each_key(keys)[begin + 3], begin) for begin in (0, 4)]
    plain.save(keys, plain.bits, durability, retention=SECRET, runs=runs).check()
    coded = CodedPool(client, "coded", 4)
    bits = computed(len(durability), 4)
    coded.save(coded.keys(4, durability), bits, durability, retention=SECRET).check()
    return [MARK, *marks_of_parts(bits)]


def marks_of_parts(bits):
    """Bytes of each hot and cold part. They come from an empty node, because a full one may evict
    a new object at once."""
    marks = []
    with (
        LocalNode("--dram-bytes", "8MiB") as node,
        terrace.Client(node.endpoint, device="cpu") as client,
    ):
        coded = CodedPool(client, "coded", len(bits))
        coded.save(coded.keys(len(bits)), bits).check()
        for entry in coded.namespace.list().wait().entries:
            part = bytearray(coded.namespace.lookup(entry.key).wait().infos[0].bytes)
            coded.namespace.fetch(entry.key, [part]).wait().check()
            marks.append(bytes(part[len(part) // 2 :][:32]))
    assert len(marks) == 2 * len(bits), "hot and cold parts"
    return marks


@contextlib.contextmanager
def beside(work):
    stop, failures = threading.Event(), []

    def repeat():
        try:
            for i in itertools.takewhile(lambda _: not stop.is_set(), itertools.count()):
                work(i)
        except Exception as failure:
            failures.append(failure)

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
    assert not failures


def test_busy_nodes_keep_no_byte_of_any_kind_of_object(tiers):
    for _ in range(3):
        tiers.grow()
    engine, client = Engine(tiers, 20 << 10), tiers.client(device="cpu")
    marks = save_every_kind(client, "nvme")
    assert all(tiers.media_with([mark]) for mark in marks)
    engine.turn(range(400))  # some of them are evicted, and their space is used again
    marks += save_every_kind(client, "shared") + save_every_kind(client, "memory")
    media = " ".join(tiers.media_with(marks))
    assert all(medium in media for medium in ("/shared/", "/proc/", f"{tiers.folder}/n"))
    with beside(lambda i: engine.request(1000 + i)):
        ns = client.namespace("files", terrace.Fingerprint("any"))
        keys = ns.raw_keys([b"flight %d" % i for i in range(24)])
        saves = [
            ns.put(key, [CHUNK], retention=SECRET, durability="shared") for key in each_key(keys)
        ]
        assert tiers.purge("--cache-salt", "secret")["ok"]
        for save in saves:
            save.wait()
        assert not tiers.media_with(marks)
    assert engine.turn(range(9000, 9010)) < engine.turn(range(9000, 9010)) == 1


def test_a_save_that_is_half_received_leaves_no_byte(tiers):
    tiers.grow()
    client = tiers.client(data_path="tcp")
    ns = client.namespace("model", terrace.Fingerprint("any"))
    tiers.nodes[0].freeze()
    key = ns.raw_keys([b"long"])
    save = ns.put(key, [MARK * 200_000], retention=SECRET, durability="nvme", deadline=30)
    tiers.nodes[0].thaw()
    assert tiers.purge("--cache-salt", "secret")["ok"]
    save.wait()
    assert not tiers.media_with([MARK])


def test_new_nodes_erase_the_shared_copies_of_retired_models(tiers):
    old = tiers.grow()
    marks = save_every_kind(tiers.client(device="cpu"), "shared")
    old.kill()
    shutil.rmtree(tiers.folder / "n0")
    tiers.grow()
    tiers.client()
    assert tiers.terrace("cluster", "remove", "n0", "--force")["ok"]
    assert tiers.media_with(marks)
    until(lambda: tiers.purge("--cache-salt", "secret")["ok"], "the purge has ended")
    assert not tiers.media_with(marks)


def test_a_new_controller_waits_for_an_absent_holder(tiers):
    for _ in range(3):
        tiers.grow()
    engine = Engine(tiers)
    engine.turn(range(30), retention=SECRET, durability="nvme")
    marks = [engine.block(engine.keys(chat)[:32])[:32] for chat in range(30)]
    tiers.nodes[2].kill()
    tiers.replace_controller()
    assert not tiers.purge("--cache-salt", "secret")["ok"]
    assert "n2" in str(tiers.terrace("cluster", "status")["problems"])
    assert any("/n2/" in path for path in tiers.media_with(marks))
    assert not tiers.terrace("purge", "--list")["ok"]
    tiers.nodes[2].start()
    until(lambda: tiers.purge("--cache-salt", "secret")["ok"], "the purge has ended")
    assert not tiers.media_with(marks)
    assert not any(each["pending_on"] for each in tiers.terrace("purge", "--list")["purges"])


def seconds_of_purges(cluster):
    """A purge's number, in millions."""
    return [each["unix_s"] for each in cluster.terrace("purge", "--list")["purges"]]


def test_simultaneous_purges_get_one_number_each(tiers):
    for _ in range(3):
        tiers.grow()
    engine, salts = Engine(tiers), [f"salt-{each}" for each in range(24)]
    for chat, salt in enumerate(salts):
        engine.turn([chat], retention=terrace.Retention(cache_salt=salt))

    def purge(salt):
        return tiers.terrace("purge", "--cache-salt", salt, "--yes")

    with ThreadPoolExecutor(len(salts)) as threads:
        assert all(said["ok"] for said in threads.map(purge, salts))
    assert all(engine.home_of(chat) is None for chat in range(len(salts)))
    assert len(seconds_of_purges(tiers)) == len(salts)


def test_a_node_without_its_controller_gets_no_stamp_for_a_purge_that_it_has_missed(tiers):
    """With such a stamp, it could publish the purged objects to the shared tier."""
    tiers.grow()
    until(lambda: tiers.purge("--cache-salt", "secret")["ok"], "the purge has ended")
    missed = max(seconds_of_purges(tiers))
    with Cluster() as apart, closed_address() as controller:
        apart.adopt(LocalNode("--dram-bytes", "8MiB", "--join", controller))
        said = apart.terrace("--timeout-ms", "1500", "purge", "--cache-salt", "other", "--yes")
        assert [each["node"] for each in said["failed_nodes"]] == ["controller"]
        (second,) = seconds_of_purges(apart)
    assert second < missed


def test_a_purge_that_the_controller_could_not_store_erases_nothing_later(tiers):
    tiers.grow()
    engine, folder = Engine(tiers), tiers.folder / "controller"
    engine.turn([1], retention=SECRET)
    folder.rename(tiers.folder / "aside")
    folder.write_text("")
    assert not tiers.purge("--cache-salt", "secret")["ok"]
    assert engine.home_of(1) is None
    engine.turn([2], retention=SECRET)
    folder.unlink()
    (tiers.folder / "aside").rename(folder)
    until(lambda: tiers.purge("--cache-salt", "other")["ok"], "the controller stores again")
    assert engine.home_of(2) == "n0"
    assert len(seconds_of_purges(tiers)) == 2


def test_a_purge_reaches_the_controller_through_a_node_that_hears_it(tiers):
    """The first three nodes name a controller that does not answer."""
    with LocalNode(program="terrace-controller") as frozen:
        frozen.freeze()
        cut_off = [LocalNode("--dram-bytes", "8MiB", "--join", frozen.endpoint) for _ in range(3)]
        tiers.grow()
        until(lambda: tiers.purge("--cache-salt", "other")["ok"], "the cluster is complete")
        nodes = ",".join(tiers.adopt(node).endpoint for node in cut_off)
        nodes += f",{tiers.first().endpoint}"
        command = [programs.path_of("terrace"), "--node", nodes, "--timeout-ms", "4000", "purge"]
        subprocess.run([*command, "--cache-salt", "secret", "--yes"], check=True)


def test_an_autoscaled_host_leaves_by_itself():
    with Cluster("--node-gone-after-s", "3", "--node-remove-after-s", "4") as cluster:
        for _ in range(3):
            cluster.add()
        cluster.client()
        cluster.nodes[2].kill()
        assert not cluster.terrace("--timeout-ms", "500", "purge", "--yes")["ok"]
        until(lambda: cluster.terrace("cluster", "status")["ok"], "all is well")
        until(lambda: cluster.terrace("purge", "--yes")["ok"], "no purge waits")


def test_a_list_of_salts_is_one_purge_and_names_the_lines_without_a_match(tiers):
    tiers.grow()
    engine = Engine(tiers)
    for chat, salt in enumerate(("ann", "bob ", "zo\u00eb", "kept")):
        engine.request(chat, retention=terrace.Retention(cache_salt=salt))
    salts = tiers.folder / "salts.csv"
    text = 'ann \r\n"bob "\r\n\r\nunknown\r\nzo\u00eb'
    salts.write_bytes(text.encode("utf-16"))
    assert tiers.purge("--cache-salt-file", str(salts))["unmatched_lines"] == [4]
    assert [engine.turn([chat], store=False) for chat in range(4)] == [0, 0, 0, 1]
    (listed,) = tiers.terrace("purge", "--list")["purges"]
    assert (listed["overwrite"], listed["pending_on"]) == (True, [])
    assert "white space" in str(tiers.purge("--cache-salt", "kept\r"))


def loop_ms(node):
    pid = node.process.pid
    return int(pathlib.Path(f"/proc/{pid}/task/{pid}/schedstat").read_text().split()[0]) / 1e6


@pytest.mark.timed
def test_a_purge_costs_the_same_after_many_others(tmp_path):
    earlier = 100_000 if os.environ.get("TERRACE_LONG_RUN") else 32_000  # both fill the log
    with Cluster("--data-directory", str(tmp_path)) as cluster:
        nodes = [cluster.add() for _ in range(8)]
        engine = Engine(cluster)
        salts = tmp_path / "salts"
        salts.write_text("".join(f"salt {i}\n" for i in range(earlier)))
        assert cluster.terrace("purge", "--cache-salt-file", str(salts), "--yes")["ok"]
        engine.turn(range(40), retention=SECRET)
        time.sleep(3)

        def spent(act):
            before, began = sum(map(loop_ms, nodes)), time.monotonic()
            act()
            time.sleep(1.5)
            return (sum(map(loop_ms, nodes)) - before) / len(nodes), time.monotonic() - began

        def purges():
            for i in range(8):
                assert cluster.terrace("purge", "--cache-salt", f"more {i}", "--yes")["ok"]

        (idle, idle_s), (busy, busy_s) = spent(lambda: None), spent(purges)
        each = (busy - idle * busy_s / idle_s) / 8
        status = pathlib.Path(f"/proc/{cluster.controller.process.pid}/status").read_text()
        peak_mib = int(status.partition("VmHWM:")[2].split()[0]) >> 10
        print(f"{each:.2f} ms of a data loop for a purge; the controller's peak is {peak_mib} MiB")
        assert each <= 3
        assert peak_mib < 256, "the limit in the chart"
        assert engine.turn(range(40), store=False) == 1
        assert cluster.terrace("purge", "--cache-salt", "secret", "--yes")["objects"] == 320
