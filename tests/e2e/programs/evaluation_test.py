#!/usr/bin/env python3
"""Goal: `terrace` starts `terrace-evaluation` for benchmarks and replay, and these report
what they measured, and what they could not measure.
Method: real commands of the smallest sizes, against a real node. No test asserts a speed.

Usage: evaluation_test.py DIRECTORY_OF_PROGRAMS"""

import json
import shutil
import signal
import subprocess
import unittest

from cli_harness import PROGRAMS, CliCase, Node
from support.waiting import until

BRIEFLY = ("--rounds", 1, "--seconds-per-round", 0.1)
FETCH = ("bench", "fetch", *BRIEFLY, "--chunk-mib", 1, "--layers", 2, "--working-set-mib", 8)


class SecondProgramTest(CliCase):
    def test_global_options_stand_before_or_after_the_command(self):
        sim = ("sim", "--trace", "generated", "--requests", 20)
        before = self.run_terrace("--json", "--tenant", "put", "--timeout-ms=5s", *sim).stdout
        self.assertEqual(json.loads(before), self.run_json(*sim, "--tenant", "put"))
        self.run_terrace("--tenant", "bench", "ls")  # a value, not the command

    def test_wrong_usage_is_two_and_says_what(self):
        for command, option, value in (
            ("replay --trace generated", "--speed", -1),
            ("bench fetch", "--layers", 0),
        ):
            done = self.run_terrace(*command.split(), option, value, code=2)
            self.assertIn(option, done.stderr.decode())

    def test_the_program_is_found_in_path_or_named_as_missing(self):
        alone = shutil.copy(PROGRAMS / "terrace", self.root)

        def help_of_bench(path):
            return subprocess.run(
                [alone, "bench", "--help"],
                capture_output=True,
                text=True,
                env={"PATH": str(path)},
                check=False,
            )

        self.assertIn("terrace bench fetch", help_of_bench(PROGRAMS).stdout)
        missing = help_of_bench(self.root)
        self.assertEqual(missing.returncode, 2)
        self.assertIn("needs the program terrace-evaluation", missing.stderr)

    def test_a_signal_ends_a_benchmark_and_removes_its_files(self):
        folder = self.root / "interrupted"
        folder.mkdir()
        command = [PROGRAMS / "terrace", "bench", "latency", "--rounds", "1000"]
        with subprocess.Popen([*command, "--directory", folder]) as bench:
            try:
                until(
                    lambda: bench.poll() is not None or list(folder.glob("*/node.log")),
                    "the benchmark has started its node",
                    pause=0.02,
                )
            finally:
                bench.terminate()
        self.assertEqual(bench.returncode, -signal.SIGTERM)
        self.assertEqual(list(folder.iterdir()), [])


class BenchTest(CliCase):
    def test_fetch_from_two_nodes_beside_sockets_and_redis(self):
        other = Node(self.root / "other")
        self.addCleanup(other.stop)
        report = self.run_json("--node", f"{self.node.name},{other.name}", *FETCH, node=False)
        self.assertEqual(report["unmeasured"], ["CPU seconds of a node that is not ours"])
        self.assertEqual(report["ceiling"], "raw socket")
        self.assertEqual(len(report["beside"]), 5)
        for name, figure in report["beside"].items():
            self.assertGreater(figure["gb_per_s"], 0, name)
        self.assertGreater(report["bytes_verified"], 0)

    def test_what_could_not_be_measured_is_null_and_fails_the_check(self):
        done = self.run_terrace(
            *FETCH, "--check", "--json", before=("env", "PATH=/none"), code=None
        )
        self.assertIn(done.returncode, (1, 2))  # 1 if this machine also misses a target
        report = json.loads(done.stdout)
        self.assertFalse(report["held"])
        self.assertIn("redis_by_hiredis (redis-server: not installed)", report["unmeasured"])
        self.assertIsNone(report["beside"]["redis, hiredis, 2 MiB"]["gb_per_s"])
        values = {target["what"]: target["value"] for target in report["bars"]}
        self.assertIsNone(values["GB/s / redis by hiredis"])

    def test_verification_over_shared_memory_is_compared_with_the_fastest_copy(self):
        report = self.run_json(*FETCH, "--transport", "shm")
        copies = report["rounds"][0]
        fastest = copies["copy_unverified"]["gb_per_s"]
        self.assertGreaterEqual(fastest, copies["memcpy"]["gb_per_s"])
        self.assertAlmostEqual(
            report["crc_cost"], 1 - copies["copy_verified"]["gb_per_s"] / fastest
        )

    def test_views_copy_nothing(self):
        report = self.run_json(*FETCH, "--transport", "view")
        self.assertEqual(report["bytes_verified"], 8 << 20)
        self.assertEqual(
            (report["bars"][1]["what"], report["bars"][1]["value"]), ("bytes copied", 0)
        )
        self.assertIsNone(report["ceiling_gb_per_s"], "this benchmark has no such ceiling")

    def test_latency_has_both_transports(self):
        report = self.run_json("bench", "latency", "--rounds", 1, "--seconds-per-round", 0.5)
        for part in ("lookup_tcp", "fetch_tcp", "lookup_shm", "fetch_shm"):
            self.assertGreater(report[f"{part}_ping_pongs"], 0)

    def test_host_compares_its_loop_with_that_of_a_baseline(self):
        host = ("bench", "host", "--rounds", 1, "--path", "views")
        report = self.run_json(*host, "--baseline", PROGRAMS / "terraced", node=False)
        ours, old = (
            report["figures"][f"load from views{whose}: node loop, ms/GB"]
            for whose in ("", ", baseline")
        )
        self.assertAlmostEqual(report["bars"][0]["value"], ours / old)
        self.assertGreater(report["bytes_verified"], 0)

    def test_scale_compares_two_stores(self):
        report = self.run_json("bench", "scale", *BRIEFLY, "--objects", 2000, node=False)
        self.assertAlmostEqual(
            report["bars"][1]["value"], report["ns_per_key"] / report["ns_per_key_of_a_tenth"]
        )

    def test_small_objects_are_compared_with_a_large_one(self):
        for transport in ("tcp", "shm"):
            report = self.run_json(
                "bench",
                "small",
                "--transport",
                transport,
                "--objects",
                8,
                "--working-set-mib",
                4,
                "--rounds",
                1,
                "--seconds-per-round",
                0.05,
            )
            self.assertEqual(len(report["figures"]), 5, "two kinds of objects, and by object")
            self.assertTrue(all(each > 0 for each in report["figures"].values()), report)
            self.assertGreater(report["bytes_verified"], 0)


class ReplayTest(CliCase):
    def test_replay_of_a_generated_trace(self):
        report = self.run_json(
            "replay", "--trace", "generated", "--requests", "150", "--speed", "100"
        )
        self.assertEqual(report["requests"], 150)
        self.assertEqual(report["wrong_bytes"], 0)
        self.assertGreater(report["prefix_hit"], 0.05)
        self.assertGreater(report["bytes_checked"], 0)
        self.assertEqual(report["fetch"]["count"] > 0, True)

    def test_replay_reads_the_formats(self):
        (self.root / "m.jsonl").write_text(
            '{"timestamp": 0, "input_length": 1024, "output_length": 3, "hash_ids": [1, 2]}\n'
            '{"timestamp": 900, "input_length": 1536, "output_length": 3, "hash_ids": [1, 2, 3]}\n'
        )
        report = self.run_json(
            "replay", "--trace", self.root / "m.jsonl", "--seed", "7", "--speed", "0"
        )
        self.assertEqual((report["blocks"], report["prefix_hit"]), (5, 0.4))
        (self.root / "bad.jsonl").write_text('{"timestamp": "x"}\n')
        self.run_terrace("replay", "--trace", self.root / "bad.jsonl", code=2)


class DemoTest(unittest.TestCase):
    run_terrace = CliCase.run_terrace
    run_json = CliCase.run_json


if __name__ == "__main__":
    unittest.main()
