#!/usr/bin/env python3
"""Goal: the manual in docs/ matches the programs, its links work, and its quick start runs.
Method: the checks of tools/docs. Each check also gets a planted fault, and must name it.

Usage: manual_test.py DIRECTORY_OF_PROGRAMS"""

import contextlib
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import unittest
from unittest import mock

from support.servers import Server

ROOT = pathlib.Path(__file__).resolve().parents[3]
sys.path.insert(0, str(ROOT / "tools"))

from manual import checks, metrics, names, results, study_tables  # noqa: E402
from manual.pages import all_pages  # noqa: E402
from manual.programs import Programs  # noqa: E402

PROGRAMS = Programs(pathlib.Path(sys.argv.pop(1)).resolve())
PAGES = all_pages()
CANARY = ROOT / "docs/canary.md"


def changed(page, old, new):
    """Only this page, with one change."""
    text = PAGES[ROOT / page]
    assert old in text, old
    return {ROOT / page: text.replace(old, new, 1)}


class ManualTest(unittest.TestCase):
    maxDiff = None

    def test_the_manual_has_no_problem(self):
        self.assertGreater(len(PAGES), 50)
        self.assertEqual(list(checks.all_problems(PROGRAMS)), [])

    def test_the_metrics_of_a_bucket_were_compared(self):
        if metrics.collect(PROGRAMS.folder)["shared_s3"] is None:
            self.skipTest("built without S3")
        self.assertIn(
            "terrace_storage_s3_requests_total", PAGES[ROOT / "docs/reference/metrics.md"]
        )

    def test_the_sources_yield_the_metrics_that_no_server_here_has(self):
        found = metrics.collect(PROGRAMS.folder)
        self.assertGreater(len(found["rdma"]), 6)
        self.assertIn("terrace_vectors_dropped_entries_total", found["index"])

    def test_the_node_of_the_quick_start(self):
        """As pasted. Only variables differ, which give the node free ports."""
        section = PAGES[ROOT / "docs/quick-start.md"].split("\n## Run a node\n")[1]
        build, start, use = re.findall(r"(?s)```sh\n(.*?)```", section)[:3]
        self.assertEqual(build, "tools/build release terrace\n")  # tools/demo has built the node
        with tempfile.TemporaryDirectory(prefix="terrace-manual-") as scratch:
            checkout = pathlib.Path(scratch)
            (checkout / "build/release").mkdir(parents=True)
            (checkout / "build/release/bin").symlink_to(PROGRAMS.folder)
            (checkout / "README.md").write_text(PAGES[ROOT / "README.md"])
            ports = {f"TERRACED_{port}_PORT": "0" for port in ("CONTROL", "DATA", "METRICS")}
            node = Server(["/bin/sh", "-c", f"exec {start}"], cwd=checkout, env=ports)
            try:
                variables = os.environ | {"TERRACE_ENDPOINTS": node.name}
                subprocess.check_output(["sh", "-ec", use], cwd=checkout, env=variables)
            finally:
                node.kill()
            self.assertEqual((checkout / "build/copy.md").read_text(), PAGES[ROOT / "README.md"])


@contextlib.contextmanager
def reports_of(text):
    """The results read this text in place of the benchmarks' output."""
    with tempfile.NamedTemporaryFile("w") as file:
        (output := pathlib.Path(file.name)).write_text(text)
        with mock.patch.object(results, "OUTPUT", output):
            yield


class CanaryTest(unittest.TestCase):
    def names_once(self, problems, what):
        problems = list(problems)
        self.assertEqual(len(problems), 1, problems)
        self.assertIn(what, problems[0])

    def test_a_broken_link(self):
        for link in ("gone.md", "limits.md#gone", "#gone", "../base/gone.h"):
            pages = PAGES | {CANARY: f"[a]({link}) [b](limits.md#never-run)"}
            self.names_once(checks.link_problems(pages), link)

    def test_a_comment_names_a_page_that_is_gone(self):
        source = {ROOT / "base/a.h": "// See docs/limits.md and docs/design/gone.md."}
        self.names_once(checks.path_problems(source), "docs/design/gone.md")

    def test_a_page_that_the_contents_lack(self):
        self.names_once(checks.contents_problems(PAGES | {CANARY: ""}), "canary.md")

    def test_a_stale_page(self):
        for page, old, new in (
            ("reference/options.md", "| `7410` |", "| `7400` |"),
            ("reference/options.md", "| `7413` |", "| `7400` |"),
            ("reference/commands.md", "  --overwrite ", "  --overwrote "),
            ("reference/metrics.md", "_sessions` | gauge |", "_sessions` | counter |"),
            ("reference/metrics.md", "| `op` |", "| |"),
            ("reference/python.md", "def lookup_prompt(", "def lookup_prompts("),
            ("results.md", "| Raw sockets | ", "| Raw sockets | 1"),
        ):
            pages = changed(f"docs/{page}", old, new)
            self.names_once(checks.stale_problems(pages, PROGRAMS), page)

    def test_a_stale_chart(self):
        charts = results.charts() | {results.IMAGES / "ceilings.svg": "<svg/>"}
        with mock.patch.object(results, "charts", return_value=charts):
            self.names_once(checks.stale_problems({}, PROGRAMS), "ceilings.svg")

    def test_results_of_two_commits(self):
        text = re.sub(r"(<!-- quality -->\n.* commit `)", r"\1f", results.OUTPUT.read_text())
        with reports_of(text):
            self.assertRaisesRegex(ValueError, "; quality: ", results.PARTS["origin"])

    def test_figures_with_an_exponent(self):
        text = results.OUTPUT.read_text()
        text = re.sub(r"(pages of 64, linker: clock, ms:) .*", r"\1 7.77e+03", text)
        text = re.sub(r"(first token, warm, LMCache, ms \|) \S+", r"\1 8.88e+03", text)
        with reports_of(text):
            self.assertRegex(study_tables.PARTS["sglang"](), r"\| 7,?770 \|")
            self.assertIn("| 8,880 |", results.PARTS["vllm"]())

    def test_a_page_names_an_option_that_nothing_takes(self):
        for text, what in (
            ("Use `--dram-size`.", "--dram-size"),
            ("```sh\nterraced --dev \\\n  --overwrite &\n```", "terraced has no --overwrite"),
            ("`terrace --node a tier status --overwrite`", "terrace tier status has no"),
            ("`python -m terrace ingest x --bits 3`", "python -m terrace ingest has no --bits"),
            ("```toml\ndram_size = 1\n```", "dram_size"),
            ('Use `"run_token": 0`.', "run_token"),
            ("Raise `header_bytes`.", "header_bytes"),  # it is in the code, but no option
        ):
            self.names_once(names.option_problems({CANARY: text}, PROGRAMS), what)

    def test_a_message_names_an_option_that_nothing_takes(self):
        for path, source, what in (
            ("server/a.cc", 'f("no room: raise "\n  "dram_size");  // set no_such', "dram_size"),
            ("tools/a.cc", 'f("name one with --no-such");', "--no-such"),
            # The client has this option, but an adapter's user cannot set it.
            ("python/terrace/engines/a.py", 'f(f"{x}: raise save_ring_bytes")', "save_ring_bytes"),
        ):
            self.names_once(names.message_problems({ROOT / path: source}, PROGRAMS), what)

    def test_a_table_lacks_an_option(self):
        for page, row in (
            ("options.md", "`[[token]] admin`"),
            ("engine-options.md", "`find_deadline`"),
            ("engine-options.md", "`layerwise`"),
        ):
            pages = PAGES | changed(f"docs/reference/{page}", f"| {row} |", "| |")
            self.names_once(names.table_problems(pages, PROGRAMS), row.strip("`"))

    def test_a_page_names_a_metric_that_nothing_has(self):
        for name in ("terrace_storage_gone_total", "terrace_controller_gone", "vllm:terrace_gone"):
            self.names_once(names.metric_problems(PAGES | {CANARY: name}), name)


if __name__ == "__main__":
    unittest.main()
