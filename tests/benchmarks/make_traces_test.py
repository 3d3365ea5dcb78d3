#!/usr/bin/env python3
"""Goal: tools/bench/make-traces makes the traces that the manual's figures used, and says when a
source gives others. Method: small sources in the published formats, and the real sources in the
folder TERRACE_TRACES."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest
from typing import Any

SCRIPT = pathlib.Path(__file__).resolve().parents[2] / "tools/bench/make-traces"


def request(time_s: float, kind: str, ids: range, stop: str = "tool_use") -> dict[str, Any]:
    lengths = {"in": 64 * len(ids), "out": 5}
    return {"t": time_s, "type": kind, **lengths, "hash_ids": list(ids), "stop": stop}


class MakeTracesTest(unittest.TestCase):
    def setUp(self) -> None:
        scratch = tempfile.TemporaryDirectory(prefix="terrace-traces-")
        self.addCleanup(scratch.cleanup)
        self.folder = pathlib.Path(scratch.name)

    def make(self, *options: str | pathlib.Path) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, SCRIPT, self.folder / "made", *options]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def rows(self, name: str) -> list[list[str]]:
        text = subprocess.check_output(["zstd", "-dc", self.folder / "made" / name], text=True)
        return [line.split("\t") for line in text.splitlines()[1:]]

    def test_the_real_sources_give_the_measured_traces(self) -> None:
        if not (traces := os.environ.get("TERRACE_TRACES")):
            self.skipTest("TERRACE_TRACES is not set")
        done = self.make(
            f"--agents={traces}/kct_v6_sessions_64tok.jsonl.zst",
            f"--chats={traces}/mooncake_conversation_trace.jsonl.zst",
            f"--passages={traces}/cacheblend_musique_s.json.zst",
        )
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(done.stdout.count("equals the measured trace"), 7)

    def test_a_folder_of_sessions(self) -> None:
        subagent = {"t": 10, "type": "subagent", "requests": [request(1, "n", range(50, 58))]}
        requests = [
            request(0, "s", range(1, 10), stop=""),  # the duplicate of the next one
            request(2, "n", range(1, 10)),
            subagent,
            request(20, "n", range(1, 18), stop="end_turn"),
            request(24 * 3600, "n", range(1, 30)),  # after the trace's end
        ]
        for name in "trace_0005.json", "trace_0006.json":  # the second is omitted
            (self.folder / name).write_text(json.dumps({"requests": requests}))
        done = self.make("--agents", self.folder)
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertEqual(done.stdout.count("DIFFERS"), 3)
        rows = self.rows("agentic_v6_512_dense.kvt.zst")
        self.assertEqual([round(float(row[0]) - float(rows[0][0])) for row in rows], [0, 9, 18])
        self.assertEqual(
            [row[1:] for row in rows],
            [
                ["0", "1", "0", "576", "5", "0"],
                ["1", "1", "0", "512", "5", "1"],
                ["2", "2", "0", "1088", "5", "0,2"],
            ],
        )

    def test_a_wrong_source_is_named(self) -> None:
        (wrong := self.folder / "wrong.json").write_text('{"a": 1}')
        for option in "--agents", "--chats", "--passages":
            for source in wrong, self.folder / "absent", self.folder:
                done = self.make(option, source)
                self.assertEqual(done.returncode, 2, done.stderr)
                self.assertIn(str(source), done.stderr)
                self.assertNotIn("Traceback", done.stderr)
        self.assertEqual(self.make().returncode, 2)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
