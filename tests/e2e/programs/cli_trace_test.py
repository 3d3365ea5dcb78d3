#!/usr/bin/env python3
"""Goal: `terrace trace` records what clients ask a node for, and the trace can be read by `sim`; the
node reports its hits and those of larger caches; files that are no traces are refused quickly, and no
half-written file stays. Method: files are put and fetched while a recording runs.

Usage: cli_trace_test.py DIRECTORY_OF_PROGRAMS"""
import gzip
import json
import signal
import subprocess
import time
import unittest

from cli_harness import PROGRAMS, CliCase

KVT = "# block_tokens=16\n0\t0\t1\t7\t32\t5\t0-1\n1.5\t0\t2\t7\t48\t5\t0-2\n"


class TraceTest(CliCase):
    def record(self, *arguments):
        recording = subprocess.Popen(
            [PROGRAMS / "terrace", "--node", self.node.name, "trace", "record", "--json",
             *map(str, arguments)], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
        time.sleep(1)  # until the node listens to it
        return recording

    def test_recording(self):
        stored = self.write_file("shared", 5000)
        self.run_terrace("put", stored)
        trace = self.root / "recorded.kvt.zst"
        recording = self.record(trace)
        for _ in range(3):
            self.run_terrace("get", stored, "--output", self.root / "back")
        self.run_terrace("get", "missing", code=1)
        time.sleep(1)
        self.assertFalse(trace.exists())
        recording.send_signal(signal.SIGINT)
        out, errors = recording.communicate(timeout=30)
        self.assertEqual(recording.returncode, 0, errors)
        recorded = json.loads(out)
        self.assertGreaterEqual(recorded["requests"], 4, recorded)
        self.assertGreaterEqual(recorded["found"], 3)
        self.assertEqual(recorded["lost_requests"], 0)
        self.assertGreaterEqual(sum(recorded["found_by_tier"].values()), 3)
        stats = self.run_json("trace", "stats", trace)
        self.assertEqual(stats["requests"], recorded["requests"])
        self.assertEqual(stats["unique_blocks"], recorded["unique_blocks"])
        sim = self.run_json("sim", "--trace", trace, "--policy", "lru", "--capacity-blocks", 10)
        self.assertGreater(sim["policies"][0]["prefix_hit"], 0)
        self.assertEqual([path.name for path in self.root.glob("*.part")], [])

    def test_recording_what_happens_to_each_object(self):
        stored = self.write_file("followed", 5000)
        trace, accesses = self.root / "beside.kvt", self.root / "accesses.jsonl.gz"
        refused = self.run_terrace("trace", "record", trace, "--accesses", trace, code=2)
        self.assertIn("a file of its own", refused.stderr.decode())
        recording = self.record(trace, "--accesses", accesses)
        self.run_terrace("put", stored, "--durability", "memory")
        self.run_terrace("get", stored, "--output", self.root / "back")
        self.run_terrace("rm", stored)
        time.sleep(1)
        recording.send_signal(signal.SIGINT)
        out, errors = recording.communicate(timeout=30)
        self.assertEqual(recording.returncode, 0, errors)
        lines = [json.loads(line) for line in gzip.open(accesses, "rt")]
        self.assertEqual(json.loads(out)["accesses"], len(lines))
        self.assertEqual(len({line["block"] for line in lines}), 1)
        history = iter((line["kind"], line["outcome"], line.get("tier")) for line in lines)
        for step in (("lookup", "NOT_FOUND", None), ("put", "OK", "dram"), ("lookup", "OK", "dram"),
                     ("fetch", "OK", "dram"), ("removal", "erased", "dram")):
            self.assertIn(step, history, lines)  # consumes the iterator, so the order counts

    def test_a_recording_without_requests_leaves_no_file(self):
        recording = self.record(self.root / "nothing.kvt", "--seconds", "1")
        out, _ = recording.communicate(timeout=30)
        self.assertEqual(recording.returncode, 1)
        self.assertIn("no client", json.loads(out)["error"]["message"])
        self.assertFalse((self.root / "nothing.kvt").exists())

    def test_the_node_reports_hits_and_what_larger_caches_would_have(self):
        stored = self.write_file("hit", 100)
        self.run_terrace("put", stored)
        self.run_terrace("get", stored, "--output", self.root / "back")
        for _ in range(2):
            self.run_terrace("get", "never stored", code=1)
        time.sleep(11)  # the node updates these figures every 10 s
        counters = self.run_json("node", "status")["counters"]
        asked = counters["blocks_15m_asked"]
        self.assertGreaterEqual(asked, 3)
        self.assertLess(counters["blocks_15m_found"], counters["blocks_15m_unlimited"])
        self.assertLess(counters["blocks_15m_unlimited"], asked)
        self.assertIn("with an unlimited one", self.run_terrace("node", "status").stdout.decode())
        text = self.node.metrics().text
        for cache in ("this", "twice", "unlimited"):
            self.assertRegex(text, f'window_hit_ratio{{[^}}]*cache="{cache}"')

    def test_converting(self):
        source = self.root / "small.kvt"
        source.write_text(KVT)
        packed = self.root / "small.jsonl.gz"
        self.run_terrace("trace", "convert", source, packed, node=False)
        lines = [json.loads(line) for line in gzip.open(packed, "rt")]
        self.assertEqual([line["hash_ids"] for line in lines], [[0, 1], [0, 1, 2]])
        self.assertEqual(lines[1]["parent_chat_id"], lines[0]["chat_id"])
        back = self.run_terrace("trace", "convert", packed, "-", "--format", "kvt", node=False)
        self.assertEqual(back.stdout.decode().splitlines()[2].split("\t")[-1], "0-2")
        hidden = self.run_terrace("trace", "anonymise", source, "-", "--format", "qwen", node=False)
        names = [json.loads(line)["hash_ids"] for line in hidden.stdout.decode().splitlines()]
        self.assertEqual(names[0], names[1][:2])
        self.assertTrue(all(3 < name < 2**52 for name in names[1]))

    def test_only_the_name_of_a_new_trace_chooses_its_format(self):
        source, folder = self.root / "source.kvt", self.root / "logs.json.d"
        source.write_text(KVT)
        folder.mkdir()
        for name, begin in ("a.kvt", "# block_tokens=16"), ("a.jsonl", '{"chat_id"'):
            self.run_terrace("trace", "convert", source, folder / name)
            self.assertTrue((folder / name).read_text().startswith(begin), name)

    def test_files_that_are_no_traces_are_refused(self):
        cases = {
            "empty": (b"", 2, "empty"),
            "text": (b"hello\n", 2, "not a trace"),
            "short": (gzip.compress(KVT.encode() * 1000)[:50], 1, "cut short"),
            "fields": (b'{"timestamp": 1, "hash_ids": 5}\n', 2, "hash_ids"),
            "many": (b"# block_tokens=16\n0\t0\t1\t7\t32\t5\t0-1000000000\n", 2, "at most"),
        }
        for name, (content, code, says) in cases.items():
            path = self.root / name
            path.write_bytes(content)
            for command in (("stats", path), ("convert", path, self.root / "out.kvt")):
                done = self.run_terrace("trace", *command, node=False, code=code, timeout=10)
                self.assertIn(says, done.stderr.decode(), command)
        self.assertFalse((self.root / "out.kvt").exists())
        self.assertFalse((self.root / "out.kvt.part").exists())
        backwards = self.root / "backwards.kvt"
        backwards.write_text(KVT + "0.5\t0\t2\t7\t48\t5\t0-2\n")
        self.assertEqual(self.run_json("trace", "stats", backwards, node=False)["out_of_order"], 1)
        ordered = self.run_terrace("trace", "convert", backwards, "-", "--time-unit", "ms",
                                   node=False).stdout.decode()
        self.assertEqual([line.split("\t")[0] for line in ordered.splitlines()[1:]],
                         ["0.000", "0.000", "0.001"])


if __name__ == "__main__":
    unittest.main()
