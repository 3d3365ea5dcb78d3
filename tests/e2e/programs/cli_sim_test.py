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


def terrace(*arguments):
    return subprocess.run([PROGRAMS / "terrace", *map(str, arguments)], timeout=120,
                          capture_output=True, text=True, check=False)


def sim(*arguments):
    return terrace("sim", *arguments)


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

    def test_a_cluster_has_the_same_figures_in_the_table_and_in_json(self):
        arguments = ("--trace", self.trace, "--requests", 200, "--nodes", 4, "--key-tokens", 256,
                     "--ranks", 2, "--placement", "prompt,hash", "--event", "join")
        ours, hashed = json.loads(sim(*arguments, "--json").stdout)["placements"]
        self.assertEqual(ours["join_at_once_percent"], 100)
        self.assertGreater(ours["death_mean_percent"], 2 * hashed["death_mean_percent"])
        self.assertIsNone(hashed["asked_mean"])
        cells = " +".join(f"{each['death_mean_percent']:.1f}" for each in (ours, hashed))
        self.assertRegex(sim(*arguments).stdout, f"mean node dies +{cells}\n")

    def test_wrong_options_of_a_cluster_are_refused_with_the_cure(self):
        for arguments, cure in ((("--ranks", 8), "add --nodes"),
                                (("--nodes", 4, "--capacity", "1%"), "leave them or --nodes out"),
                                (("--nodes", 4, "--key-tokens", 100), "512 tokens"),
                                (("--nodes", 4, "--placement", "random"), "fixed-depth"),
                                (("--nodes", 4, "--event", "fire"), "drain"),
                                (("--nodes", 4000), "--unlimited")):
            refused = sim("--trace", self.trace, *arguments)
            self.assertNotEqual(refused.returncode, 0, arguments)
            self.assertIn(cure, refused.stderr)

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

    def test_a_form_hits_as_a_larger_plain_cache_does(self):
        arguments = ("--trace", self.trace, "--policy", "lru", "--capacity-blocks")
        forms = json.loads(sim(*arguments, 220, "--form", "plain,exact,hot", "--json").stdout)
        larger = json.loads(sim(*arguments, "220,308,640", "--json").stdout)
        self.assertEqual([each["form"] for each in forms["policies"]], ["plain", "exact", "hot"])
        hits = [each["prefix_hit"] for each in forms["policies"]]
        self.assertEqual(hits, [each["prefix_hit"] for each in larger["policies"]])
        self.assertLess(hits[0], hits[2])
        self.assertNotIn("form", larger["policies"][0])
        self.assertIn("lru (hot)", sim(*arguments, 220, "--form", "hot").stdout)
        rows = csv.DictReader(sim(*arguments, 220, "--form", "hot", "--csv").stdout.splitlines())
        self.assertEqual([(row["form"], row["capacity_blocks"]) for row in rows], [("hot", "640")])
        tiers = ("--trace", self.trace, "--policy", "lru", "--json")
        plain, hot = json.loads(sim(*tiers, "--form", "plain,hot").stdout)["policies"]
        self.assertEqual(plain, json.loads(sim(*tiers).stdout)["policies"][0] | {"form": "plain"})
        self.assertGreater(hot["dram_prefix_hits"], plain["dram_prefix_hits"])

    def test_advice_for_a_form_has_smaller_tiers_and_the_same_engines(self):
        def advice(*more):
            arguments = ("--trace", self.trace, "--requests", 200, "--policy", "lru", "--json")
            return json.loads(terrace("advise", *arguments, *more).stdout)

        plain, hot = advice(), advice("--form", "hot")
        self.assertEqual(hot["no_cache"]["dram_bytes"], plain["no_cache"]["dram_bytes"] * 5.5 / 16)
        self.assertEqual(hot["engine_memory"]["no_cache"], plain["engine_memory"]["no_cache"])

    def test_advice_for_a_host_has_its_users_and_the_life_of_its_drives(self):
        # A slow engine has few iterations to simulate, which matters under a sanitizer.
        host = ("advise", "--trace", self.trace, "--goal", "5s", "--weights-time", "500ms",
                "--host-dram")
        answer = json.loads(terrace(*host, "64GiB", "--host-nvme", "1TiB", "--json").stdout)
        own = answer["host"]
        self.assertGreaterEqual(own["users"], answer["no_cache"]["users"])
        self.assertLessEqual(own["first_token_s"], 5)
        years = 5 * 2**40 / own["nvme_written_bytes_per_day"]
        self.assertAlmostEqual(own["drive_years"] / years, 1, places=6)
        for arguments, says in (((*host, "128"), "give a unit"),
                                ((*host, "64GiB", "--engine-memory", "1MiB"), "--context"),
                                ((*host, "64GiB", "--iteration", "5ms"), "--host-dram"),
                                ((*host, "64GiB", "--dram-price", "3"), "--host-dram"),
                                ((*host[:-1], "--host-nvme", "1TiB"), "need --host-dram")):
            done = terrace(*arguments)
            self.assertEqual(done.returncode, 2, arguments)
            self.assertIn(says, done.stderr)

    def test_refusals_say_what_to_write(self):
        for arguments, says in (((), "--trace"),
                                (("--trace", self.trace, "--capacity", "many"), "0% to 100%"),
                                (("--trace", self.trace, "--capacity", "101%"), "0% to 100%"),
                                (("--trace", self.trace, "--capacity-blocks", "-1"), "number"),
                                (("--trace", self.trace, "--capacity", "1%", "--policy", "mru"),
                                 "lfu-ageing"),
                                (("--trace", self.trace, "--form", "auto"), "plain, exact, hot"),
                                (("generate", "--output", "/no/such/folder/x"), "/no/such")):
            done = sim(*arguments)
            self.assertEqual(done.returncode, 2, arguments)
            self.assertIn(says, done.stderr)

    def test_an_unordered_trace_in_unix_time_gives_the_results_of_the_clean_one(self):
        requests = [{"timestamp": 500 * i, "input_length": 1024, "output_length": 200,
                     "hash_ids": [i % 3, 3 + i % 7]} for i in range(30)]
        clean = self.trace.with_name("clean.jsonl")
        clean.write_text("".join(json.dumps(request) + "\n" for request in requests))
        other = self.trace.with_name("other.jsonl")
        other.write_text("".join(
            json.dumps({**request, "timestamp": 1714731600 + request["timestamp"] / 1000,
                        "chat_id": 5}) + "\n" for request in reversed(requests)))
        for command in (("advise", "--policy", "lru"), ("sim", "--dram-percent", 50)):
            want = terrace(*command, "--trace", clean, "--json")
            self.assertEqual(want.returncode, 0, want.stdout)
            self.assertEqual(terrace(*command, "--trace", other, "--json").stdout, want.stdout)
        other.write_text(clean.read_text() * 2)
        self.assertIn("other.jsonl:31: the time goes back", sim("--trace", other).stderr)
        for joined, rate in (("merge", 60 / 14.5), ("append", 60 / 29)):
            done = terrace("advise", "--policy", "lru", "--trace", other, "--joined", joined,
                           "--json")
            engines = json.loads(done.stdout)["engine_memory"]
            self.assertAlmostEqual(engines["no_cache"]["requests_per_s"], rate, places=3)
            self.assertTrue(engines["counts_answers"])

    def test_input_past_a_limit_is_refused(self):
        many = self.trace.with_name("many.kvt")
        many.write_text("# block_tokens=16\n" + "0\t0\t1\t1\t0\t0\t0-999999\n" * 2000)
        for command in ("sim", "advise", "replay"):
            for trace in ((many,), ("generated", "--requests", 100_000_000)):
                done = terrace(command, "--trace", *trace)
                self.assertEqual(done.returncode, 2, done.stderr)
                self.assertRegex(done.stderr, "the limit is 1000000000: .*--requests")
        self.assertIn("--requests-per-s", sim("generate", "--requests-per-s", 1e-6).stderr)

    def test_numbers_outside_their_range_are_refused(self):
        for command, option in (("advise", "--dram-price"), ("advise", "--goal"),
                                ("advise", "--iteration"), ("sim", "--nvme-percent"),
                                ("replay", "--speed"), ("replay", "--scale")):
            for value in ("-1", "inf", "1e300"):
                done = terrace(command, "--trace", self.trace, f"{option}={value}")
                self.assertEqual(done.returncode, 2, (option, value))
                self.assertIn(option[2:], done.stderr)


if __name__ == "__main__":
    unittest.main()
