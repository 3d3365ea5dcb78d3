#!/usr/bin/env python3
"""Goal: a node reads the objects that an earlier release stored, with every byte correct.
Method: each directory in tests/e2e/released has the data directory and the shared directory of a
node with an older format, and a README.md. This test unpacks a copy, starts a node of this build on
it, and compares every object and every KV chunk. The contents follow from the names.
`--write DIRECTORY` stores the same objects again, with the programs of any release.

Usage: released_store_test.py DIRECTORY_OF_PROGRAMS [--write DIRECTORY]"""
import json
import pathlib
import subprocess
import sys
import tarfile
import tempfile
import unittest

sys.path.append(str(pathlib.Path(__file__).resolve().parents[3] / "python/tests"))  # for --write
from support.servers import ANY_NODE_PORTS, Server
from support.waiting import until

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()
RELEASED = pathlib.Path(__file__).resolve().parent
# name, tenant, bytes, flags of `terrace put`; each tenant has its own namespace
OBJECTS = (
    ("small", "alice", 5_000, ("--durability", "nvme")),
    ("same name", "alice", 70_000, ("--durability", "nvme")),
    ("same name", "bob", 4_096, ("--durability", "nvme")),
    ("several units", "bob", 300_001, ("--durability", "nvme")),
    ("pinned", "bob", 9_999, ("--durability", "nvme", "--pin")),
    ("shared", "bob", 20_000, ("--durability", "shared")),
)
# Two requests with a common prefix, seven KV blocks in total
TRACE = (
    {"timestamp": 0, "input_length": 2048, "output_length": 1, "hash_ids": [1, 2, 3, 4]},
    {"timestamp": 1, "input_length": 2560, "output_length": 1, "hash_ids": [1, 2, 5, 6, 7]},
)


def content(name, tenant, size):
    """Different lines that compress well."""
    line = f"{tenant}/{name} ".encode()
    lines = (line + str(number).encode() + b"\n" for number in range(size // len(line) + 1))
    return b"".join(lines)[:size]


class Node(Server):
    """A node on free loopback ports, with the shared directory in `directory`."""

    def __init__(self, directory, *flags):
        self.directory = pathlib.Path(directory)
        super().__init__(
            [PROGRAMS / "terraced", "--dev", *ANY_NODE_PORTS, "--dram-bytes", "32MiB",
             "--slab-bytes", "8MiB", "--shared-directory", self.directory / "shared",
             "--shared-bytes-max", "1GiB", *flags])

    def terrace(self, *arguments):
        done = subprocess.run([PROGRAMS / "terrace", "--node", self.name, "--json",
                               *map(str, arguments)],
                              capture_output=True, timeout=120, check=False)
        if done.returncode != 0:
            raise AssertionError(f"{arguments}: {done.stdout.decode()}{done.stderr.decode()}")
        return json.loads(done.stdout)

    def wait_for(self, tenant, name):
        """Waits for an object: a node lists the shared directory in the background, after the
        tenant has opened its namespace."""
        def is_listed():
            try:
                self.terrace("--tenant", tenant, "stat", name)
            except AssertionError:
                return False
            return True

        until(is_listed, f"{name} of {tenant} is in the shared directory", 30, pause=0.2)

    def replay(self):
        trace = self.directory / "trace.jsonl"
        trace.write_text("".join(json.dumps(request) + "\n" for request in TRACE))
        return self.terrace("replay", "--trace", trace, "--speed", 0, "--durability", "nvme",
                            "--geometry", "layers=2,kv_heads=1,head_dim=8,tokens=16")

    def stop(self, seconds=60):
        return super().stop(seconds)


def data_flags(directory):
    return "--data-directory", pathlib.Path(directory) / "data", "--nvme-bytes", "8MiB"


def stored(entry):
    """Excludes RocksDB's own log, which contains the name of the machine."""
    entry.uname = entry.gname = ""
    return None if entry.name == "data/index/LOG" else entry


def write(directory):
    directory = pathlib.Path(directory)
    (directory / "shared").mkdir(parents=True)
    node = Node(directory, *data_flags(directory))
    try:
        for name, tenant, size, flags in OBJECTS:
            (directory / "file").write_bytes(content(name, tenant, size))
            node.terrace("--tenant", tenant, "put", directory / "file", "--key", name, *flags)
        node.replay()
    finally:
        node.stop()
    with tarfile.open(directory / "store.tar.xz", "w:xz", preset=9) as archive:
        for part in ("data", "shared"):
            archive.add(directory / part, part, filter=stored)


class ReleasedStoreTest(unittest.TestCase):
    def read_back(self, node, objects):
        for name, tenant, size, _ in objects:
            back = node.directory / "back"
            node.terrace("--tenant", tenant, "get", name, "-o", back)
            self.assertEqual(back.read_bytes(), content(name, tenant, size), name)

    def check_store(self, archive):
        with tempfile.TemporaryDirectory(prefix="terrace-released-") as scratch:
            with tarfile.open(archive) as store:
                store.extractall(scratch)
            node = Node(scratch, *data_flags(scratch))
            try:
                self.read_back(node, OBJECTS)
                kv = node.replay()
                self.assertEqual((kv["prefix_hit"], kv["wrong_bytes"], kv["blocks_stored"]),
                                 (1.0, 0, 0), kv)
                self.assertTrue(kv["held"], kv)
                explained = node.terrace("--tenant", "bob", "explain", "pinned")
                self.assertTrue(explained["nodes"][0]["pinned"])
            finally:
                self.assertEqual(node.stop(), 0)
            # A node without the data directory only has the shared directory.
            node = Node(scratch)
            try:
                node.wait_for("bob", "shared")
                self.read_back(node, [each for each in OBJECTS if each[0] == "shared"])
            finally:
                self.assertEqual(node.stop(), 0)

    def test_every_released_format_is_read(self):
        archives = sorted(RELEASED.glob("*/store.tar.xz"))
        self.assertTrue(archives)
        for archive in archives:
            with self.subTest(archive.parent.name):
                self.check_store(archive)


if __name__ == "__main__":
    if sys.argv[1:2] == ["--write"]:
        write(sys.argv[2])
    else:
        unittest.main()
