#!/usr/bin/env python3
"""Goal: a node with a damaged index log says so, keeps its objects, and serves no erased one. With
other damage to its index, it names the cure and does not start. Method: a real node, whose files
the tests change after a stop or a kill.

Usage: damaged_index_test.py DIRECTORY_OF_PROGRAMS"""

import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import unittest

from cli_harness import PROGRAMS, CliCase, Node
from support.waiting import until

SMALL = ("--nvme-bytes", "16MiB", "--dram-bytes", "16MiB")


def flip(path, share):
    content = bytearray(path.read_bytes())
    content[int((len(content) - 1) * share)] ^= 1
    path.write_bytes(content)


DAMAGES = {
    "start": lambda path: flip(path, 0),
    "middle": lambda path: flip(path, 0.5),
    "end": lambda path: flip(path, 1),
    "truncated": lambda path: os.truncate(path, path.stat().st_size // 2),
    "deleted": os.unlink,
}


class DamagedIndexTest(CliCase):
    def start(self):
        with open(self.root / "log", "w") as log:
            self.node = Node(self.data, *SMALL, stderr=log)
        self.addCleanup(self.node.stop)

    def fill(self, ending):
        """Leaves a stopped node. The erased objects are in a table, and their erases in the log."""
        self.data = pathlib.Path(tempfile.mkdtemp(dir=self.root))
        file = self.write_file("file", 5000)
        self.start()
        self.run_terrace("put", file, "--key", "expired", "--ttl-s", "1")
        for name in ("erased", "purged", "older"):
            self.run_terrace("put", file, "--key", name, "--session", name)
        self.node.stop()
        self.start()
        self.run_terrace("purge", "--session", "purged", "--yes")
        self.run_terrace("put", file, "--key", "newer")
        until(
            lambda: self.run_terrace("get", "expired", code=None).returncode != 0,
            "the object has expired",
            pause=0.1,
        )
        self.run_terrace("rm", "erased")
        self.node.process.send_signal(ending)
        self.node.process.wait()

    def index_file(self, pattern):
        return max((self.data / "index").glob(pattern))

    def served(self):
        names = ("erased", "expired", "purged", "older", "newer")
        content = (self.root / "file").read_bytes()
        return {
            name for name in names if self.run_terrace("get", name, code=None).stdout == content
        }

    def check_start(self, repairs):
        self.start()
        self.assertEqual(self.served(), {"older", "newer"})
        self.assertEqual((self.root / "log").read_text().count("event=index_repaired"), repairs)
        status = self.run_terrace("cluster", "status", code=None).stdout
        self.assertEqual(status.count(b"repaired a damaged log"), repairs)
        metrics = self.node.metrics().text
        self.assertIn(f'terrace_server_problem{{kind="index_repaired"}} {repairs}', metrics)
        self.node.stop()

    def test_a_damaged_log_is_repaired_and_reported_once(self):
        for ending in (signal.SIGTERM, signal.SIGKILL):
            for name, damage in DAMAGES.items():
                with self.subTest(ending=ending, damage=name):
                    self.fill(ending)
                    damage(self.index_file("*.log"))
                    self.check_start(repairs=1)
                    self.check_start(repairs=0)
                    shutil.rmtree(self.data)

    def test_fsck_reports_the_repair(self):
        self.fill(signal.SIGKILL)
        flip(self.index_file("*.log"), 0.5)
        self.assertTrue(self.run_json("fsck", self.data, node=False, code=1)["index_repaired"])
        self.check_start(repairs=0)

    def test_other_damage_needs_a_rebuild_which_keeps_purges(self):
        for pattern in ("*.sst", "MANIFEST-*", "CURRENT"):
            for name in ("start", "truncated", "deleted"):
                with self.subTest(file=pattern, damage=name):
                    self.fill(signal.SIGTERM)
                    DAMAGES[name](self.index_file(pattern))
                    ports = ("--control-port", "0", "--data-port", "0", "--metrics-port", "0")
                    refused = subprocess.run(
                        [
                            PROGRAMS / "terraced",
                            "--dev",
                            "--data-directory",
                            self.data,
                            *ports,
                            *SMALL,
                            "--slab-bytes",
                            "16MiB",
                        ],
                        capture_output=True,
                        timeout=60,
                        check=False,
                    )
                    self.assertIn(b"fsck --rebuild", refused.stderr)
                    rebuilt = self.run_terrace("fsck", self.data, "--rebuild", node=False, code=1)
                    self.assertIn(
                        b"erased by key", rebuilt.stdout.split(b"the rebuild has added")[1]
                    )
                    self.start()
                    self.assertEqual(self.served() - {"erased"}, {"older", "newer"})
                    self.node.stop()
                    shutil.rmtree(self.data)


if __name__ == "__main__":
    unittest.main()
