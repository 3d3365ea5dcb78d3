#!/usr/bin/env python3
"""Goal: `terrace sim` answers people and programs: a table, JSON and CSV with the same figures, and
refusals that say what to write instead. A generated trace has the statistics that were asked for.
Method: runs the commands; no node.

Usage: cli_sim_test.py DIRECTORY_OF_PROGRAMS"""
import csv
import json
import pathlib
import subprocess
import sys
import tempfile
import unittest

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()


def sim(*arguments):
    return subprocess.run([PROGRAMS / "terrace", "sim", *map(str, arguments)], timeout=120,
                          capture_output=True, text=True, check=False)


class SimTest(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory(prefix="terrace-sim-")
        self.addCleanup(scratch.cleanup)
        self.trace = pathlib.Path(scratch.name) / "synthetic.kvt"
        self.statistics = json.loads(
            sim("generate", "--requests", 2000, "--return-percent", 60, "--requests-per-s", 10,
                "--output", self.trace, "--json").stdout)

    def test_a_generated_trace_has_the_statistics_that_were_asked_for(self):
        self.assertEqual(self.statistics["requests"], 2000)
        self.assertAlmostEqual(self.statistics["continued"], 60, delta=5)
        self.assertAlmostEqual(self.statistics["seconds"], 200, delta=20)

    def test_all_formats_have_the_same_figures(self):
        arguments = ("--trace", self.trace, "--policy", "all", "--capacity", "0.5%,5%",
                     "--capacity-blocks", "100")
        results = json.loads(sim(*arguments, "--json").stdout)["policies"]
        self.assertEqual({result["capacity"] for result in results[:2]}, {0.5, 5})
        self.assertEqual(results[2]["capacity_blocks"], 100)
        rows = list(csv.DictReader(sim(*arguments, "--csv").stdout.splitlines()))
        self.assertEqual(len(rows), len(results))
        table = sim(*arguments).stdout
        for row, result in zip(rows, results):
            self.assertEqual(row["policy"], result["policy"])
            for name in ("block_hit", "prefix_hit", "recompute_hit", "writes_per_ref"):
                self.assertAlmostEqual(float(row[name]), result[name], places=3)
                self.assertTrue(0 <= result[name] <= 100, result)
                self.assertIn(f"{result[name]:.2f}", table)

    def test_without_capacity_it_simulates_two_tiers(self):
        results = json.loads(sim("--trace", self.trace, "--json").stdout)["policies"]
        self.assertEqual([result["policy"] for result in results], ["lru", "value"])
        self.assertGreater(results[0]["nvme_writes"], 0)
        named = json.loads(sim("--trace", self.trace, "--policy", "learned,lru", "--json").stdout)
        self.assertEqual([result["policy"] for result in named["policies"]], ["learned", "lru"])

    def test_refusals_say_what_to_write(self):
        for arguments, says in (((), "--trace"),
                                (("--trace", self.trace, "--capacity", "many"), "0% to 100%"),
                                (("--trace", self.trace, "--capacity", "101%"), "0% to 100%"),
                                (("--trace", self.trace, "--capacity-blocks", "-1"), "number"),
                                (("--trace", self.trace, "--capacity", "1%", "--policy", "mru"),
                                 "lfu-ageing"),
                                (("generate", "--output", "/no/such/folder/x"), "/no/such")):
            done = sim(*arguments)
            self.assertEqual(done.returncode, 2, arguments)
            self.assertIn(says, done.stderr)


if __name__ == "__main__":
    unittest.main()
