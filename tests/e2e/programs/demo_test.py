#!/usr/bin/env python3
"""Goal: every check of the demos holds, also those that compare times.
Method: tools/demo, and `terrace demo` for other options.

Usage: demo_test.py DIRECTORY_OF_PROGRAMS"""

import json
import pathlib
import shutil
import subprocess
import unittest

from cli_harness import PROGRAMS, CliCase

ROOT = pathlib.Path(__file__).resolve().parents[3]
BUILD = """#!/bin/sh -e
shift
mkdir -p build/release/bin
for program; do cp "{programs}/$program" build/release/bin; done
"""


class DemoTest(CliCase):
    def test_the_command_of_the_readme(self):
        done = subprocess.run([ROOT / "tools/demo"], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertEqual(done.stdout.splitlines()[-1], "demo: all 12 of 12 checks held")

    def test_one_document_of_the_user_without_the_slow_link(self):
        (folder := self.root / "documents").mkdir()
        words = "KV caches are kept in chunks; a chunk is an immutable object. " * 40
        (folder / "page.md").write_text(words)
        report = self.run_json("demo", "--docs", folder, "--no-slow-link", node=False, timeout=600)
        self.assertTrue(report["ok"], json.dumps(report["checks"], indent=1))
        self.assertEqual(len(report["checks"]), 11)

    def test_the_demo_of_the_tiers(self):
        report = self.run_json("demo", "--tiers", node=False, timeout=300)
        self.assertTrue(report["ok"], json.dumps(report["checks"], indent=1))
        self.assertEqual(len(report["checks"]), 14)

    def script_in_a_new_checkout(self):
        """tools/demo, whose build has only the programs that the script asks for."""
        tools = self.root / "checkout/tools"
        tools.mkdir(parents=True)
        for name in ("demo", "environment"):
            shutil.copy(ROOT / "tools" / name, tools)
        (tools / "dev").symlink_to(ROOT / "tools/dev")
        (tools / "build").write_text(BUILD.format(programs=PROGRAMS))
        (tools / "build").chmod(0o755)
        return tools / "demo"

    def test_the_demo_of_a_cluster(self):
        command = [self.script_in_a_new_checkout(), "--cluster", "--json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=300)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        report = json.loads(done.stdout)
        self.assertTrue(report["ok"], json.dumps(report["checks"], indent=1))
        phases = {phase["phase"]: phase for phase in report["phases"]}
        self.assertEqual(len(phases), 9)
        dead = phases["a node is dead"]
        self.assertLess(dead["hit_tokens"], dead["stored_tokens"], "the node held conversations")
        self.assertGreater(report["frozen"]["requests"], 0)
        self.assertEqual(report["wrong_bytes"], 0)


if __name__ == "__main__":
    unittest.main()
