"""Goal: a node with pages of 64 KiB takes the right huge pages, and the doctor counts those.
Method: the installed wheel in tests/arm64/machine. The kernel's counters are the oracle."""

import json
import mmap
import pathlib
import random
import re
import subprocess
import sys
import time
import unittest

import terrace
from terrace import programs
from terrace.local_node import LocalNode

MEMORY = pathlib.Path("/sys/kernel/mm")
SMALL, DEFAULT = (MEMORY / f"hugepages/hugepages-{kib}kB" for kib in (2048, 524288))


def meminfo_mib(name):
    return int(re.search(rf"\n{name}: +(\d+)", pathlib.Path("/proc/meminfo").read_text())[1]) >> 10


def ask(*words):
    command = [programs.path_of("terrace"), "--json", *words]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False).stdout)


def doctor():
    report = ask("doctor")
    return str(next(each for each in report["checks"] if each["check"] == "huge pages"))


class Pages(unittest.TestCase):
    def setUp(self):
        self.assertEqual((mmap.PAGESIZE, meminfo_mib("Hugepagesize")), (65536, 512))

    def change(self, file, value, before="0"):
        file.write_text(value)
        self.addCleanup(file.write_text, before)
        self.assertIn(value, file.read_text())

    def serving_node(self):
        node = self.enterContext(LocalNode("--dram-bytes", "64MiB", "--slab-bytes", "64MiB"))
        while ask("--node", node.endpoint, "node", "status")["counters"]["slabs_populating"]:
            time.sleep(0.2)
        with terrace.Client(node.endpoint, data_path="shm") as client:
            space = client.namespace("pages", terrace.Fingerprint(model_id="any"))
            for size in (1, 4097, 65537, 3_000_001):
                keys, data = space.raw_keys([b"%d" % size]), random.randbytes(size)
                space.put(keys, [data], deadline=120).wait().check()
                into = bytearray(size)
                space.fetch(keys, [into], deadline=120).wait().check()
                self.assertTrue(into == data)
        return node

    def test_slabs_take_reserved_pages_of_2_mib(self):
        self.change(SMALL / "nr_hugepages", "40")
        node = self.serving_node()
        self.assertEqual(int((SMALL / "free_hugepages").read_text()), 40 - 33)  # 1 is the directory
        self.assertNotIn("slab_small_pages", node.log_tail())
        self.assertIn("7 of 40 reserved", doctor())

    def test_pages_of_the_default_size_do_not_count(self):
        self.change(DEFAULT / "nr_hugepages", "1")
        self.assertRegex(doctor(), "(?=.*0 of 0 reserved)(?=.*hugepages-2048kB/nr_hugepages)")

    def test_a_slab_does_not_grow_to_a_transparent_huge_page(self):
        self.change(MEMORY / "transparent_hugepage/shmem_enabled", "advise", before="never")
        node = self.serving_node()
        self.assertLess(meminfo_mib("Shmem"), 128)
        self.assertIn("have 512 MiB", node.log_tail())


if __name__ == "__main__":
    if "rootfstype=9p" not in pathlib.Path("/proc/cmdline").read_text():
        sys.exit("This test changes the kernel's settings. Run it with tests/arm64/check wheel")
    unittest.main()
