"""The tools that decide what CI and a developer run, and what counts as passed."""

import pathlib
import runpy
import shutil
import subprocess
import sys
import tempfile
import unittest
import unittest.mock

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tools"))

SCRIPT = """import unittest
class T(unittest.TestCase):
    def test_good(self): pass
    def test_gpu(self): self.skipTest("no GPU")
    def test_bad(self):
        for number in 1, 2:
            with self.subTest(number): self.fail("\\x1b")
unittest.main()
"""


def case(name, inside=""):
    return f'<testcase classname="{name}" name="{name}">{inside}</testcase>'


def skip(reason):
    return f'<skipped message="{reason}"/>'


class CountTest(unittest.TestCase):
    def setUp(self):
        self.folder = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory()))

    def count(self, *options, **reports):
        for name, cases in reports.items():
            (self.folder / f"{name}.xml").write_text(f"<testsuite>{cases}</testsuite>")
        command = [ROOT / "tools/dev/count-tests", *options, self.folder]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout.splitlines()

    def test_a_skip_for_hardware_is_named_and_passes(self):
        self.assertEqual(
            self.count(a=case("one") + case("two", skip("a.cc:3 no GPU"))),
            (0, ["skipped: two: no GPU", "tests: 1 passed, 0 failed, 1 skipped"]),
        )

    def test_a_missing_package_fails_unless_another_run_has_it(self):
        missing = case("one", skip("could not import 'torch'"))
        self.assertEqual(self.count(a=missing)[0], 1)
        self.assertEqual(self.count(b=case("one")), (0, ["tests: 1 passed, 0 failed, 0 skipped"]))

    def test_only_the_quick_tests_may_lack_etcd_and_nothing_else(self):
        self.assertEqual(self.count(a=case("one", skip("no etcd")))[0], 1)
        self.assertEqual(self.count("--without-etcd")[0], 0)
        self.assertEqual(self.count("--without-etcd", b=case("two", skip("no torch")))[0], 1)

    def test_a_failure_stays_beside_a_pass(self):
        self.assertEqual(self.count(a=case("one", "<failure/>"), b=case("one"))[0], 1)

    def test_an_entry_of_ctest_counts_if_its_own_report_says_less(self):
        entries = case("a") + case("leaks", "<failure/>") + case("fuzzer")
        code, lines = self.count(ctest=entries, a=case("one"), leaks=case("two"))
        self.assertEqual((code, lines[-1]), (1, "tests: 3 passed, 1 failed, 0 skipped"))

    def test_no_report_fails(self):
        self.assertEqual(self.count()[0], 1)

    def test_a_unittest_script_reports_each_test(self):
        (self.folder / "some_test.py").write_text(SCRIPT)
        command = [sys.executable, ROOT / "tests/run_unittest.py", "a.xml", "some_test.py"]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, check=False)
        self.assertEqual(done.returncode, 1)
        self.assertEqual(self.count()[1][-1], "tests: 1 passed, 1 failed, 1 skipped")


class ChoiceTest(unittest.TestCase):
    def test_a_source_reaches_its_test_first_and_no_lower_part(self):
        from dev.source_graph import distances_from

        distances = distances_from({"storage/allocator/extent_map.cc"})
        own = distances["storage/allocator/extent_map_test.cc"]
        self.assertLess(own, distances["tests/store/pin_test.cc"])
        self.assertIn("server/node/main.cc", distances)
        self.assertFalse([name for name in distances if name.startswith(("base/", "transport/"))])

    def test_the_linter_reads_a_changed_header_through_a_source(self):
        sources_for = runpy.run_path(ROOT / "tools/lint")["sources_for"]
        compiled = {"base/clock.cc", "base/status.cc"}
        self.assertEqual(sources_for({"base/clock.h"}, compiled), {"base/clock.cc"})


class DependencyTest(unittest.TestCase):
    def missing(self, *options):
        """The packages that CMake asks for on a machine without RocksDB and GoogleTest."""
        hidden = [f"-DCMAKE_DISABLE_FIND_PACKAGE_{name}=ON" for name in ("RocksDB", "GTest")]
        with tempfile.TemporaryDirectory() as scratch:
            command = ["cmake", "-G", "Ninja", "-S", ROOT, "-B", scratch, *hidden, *options]
            run = subprocess.run(command, capture_output=True, text=True, check=False)
        self.assertNotEqual(run.returncode, 0)
        return run.stderr.partition("apt-get install ")[2].splitlines()[0].split()

    def test_one_command_installs_all_that_is_missing(self):
        self.assertEqual(self.missing(), ["librocksdb-dev", "libgtest-dev"])

    def test_the_python_package_needs_no_test_library(self):
        self.assertEqual(self.missing("-DSKBUILD=2"), ["librocksdb-dev"])


class SetupTest(unittest.TestCase):
    """On a copy of the scripts, as a user without root, sudo and conda."""

    def setUp(self):
        self.root = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(suffix=" x")))
        for folder in "tools", "tools/dev", "bin":
            (self.root / folder).mkdir()
        for name in "setup", "environment", "dev/conda-forge.yml", "dev/packages-etcd.txt":
            shutil.copy(ROOT / "tools" / name, self.root / "tools" / name)
        (self.root / "tools/dev/packages.txt").write_text("bash\nterrace-absent\n")
        for name in "bash", "cmp", "dirname", "dpkg-query", "flock", "grep", "mkdir", "sed":
            (self.root / "bin" / name).symlink_to(shutil.which(name))
        (self.root / "bin/id").write_text("#!/bin/sh\necho 1000\n")
        (self.root / "bin/id").chmod(0o755)

    def setup(self, *options, source=""):
        environment = {"PATH": str(self.root / "bin"), "TERRACE_DEPENDENCIES": source}
        command = [self.root / "tools/setup", *options]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout + done.stderr

    def test_it_is_silent_if_nothing_is_missing(self):
        (self.root / "tools/dev/packages.txt").write_text("bash\n")
        self.assertEqual(self.setup(source="system"), (0, ""))

    def test_each_refusal_names_the_cure(self):
        for cure, (code, output) in {
            "Put micromamba, mamba or conda into PATH": self.setup(),
            "apt-get install terrace-absent\n": self.setup(source="system"),
            "choose system or conda": self.setup(source="apt"),
            "packages of Debian 12 or Ubuntu 24.04": self.setup("--etcd"),
            "see tools/setup --help": self.setup("--etdc"),
        }.items():
            self.assertEqual(code, 2, output)
            self.assertIn(cure, output)


class TableTest(unittest.TestCase):
    def test_each_benchmark_has_a_name(self):
        script = (ROOT / "tools/bench-all").read_text()
        files = [*ROOT.glob("python/benchmarks/*.py"), *ROOT.glob("[kt]*/*/*_bench.cc")]
        unnamed = {file.stem for file in files if f"/{file.stem}" not in script}
        self.assertEqual(unnamed, {"bench_report", "semantic_peers", "vllm_rig"})  # helpers

    def test_each_benchmark_replaces_its_own_table_and_marks_a_miss(self):
        sys.path.insert(0, str(ROOT / "tools"))  # as when it runs as a script
        bench = runpy.run_path(ROOT / "tools/bench-all")
        target = {"what": "ratio", "value": 0.5, "sense": "at least", "limit": 0.85, "held": False}
        page = bench["PAGE"].read_text()
        for name in bench["BENCHMARKS"]:
            table = bench["table_of"](name, {"origin": "a CPU", "bars": [target]})
            page = bench["with_table"](page, name, table)
        rows = [line for line in page.splitlines() if line.startswith("| ratio |")]
        missed = "| ratio | **0.5, missed** | at least 0.85 |"
        self.assertEqual(rows, [missed] * len(bench["BENCHMARKS"]))
        self.assertEqual(page.count("| | measured | target |"), len(rows))

    def test_a_study_that_fails_without_naming_a_miss_is_not_published(self):
        sys.path.insert(0, str(ROOT / "tools"))
        bench = runpy.run_path(ROOT / "tools/bench-all")
        page = bench["PAGE"].read_text()
        done = subprocess.CompletedProcess([], 1, stdout="a target was missed")
        with (
            tempfile.TemporaryDirectory() as folder,
            unittest.mock.patch("subprocess.run", return_value=done),
            self.assertRaisesRegex(ValueError, "no line of its output begins with MISSED"),
        ):
            bench["study"]("node-loss", pathlib.Path(folder), pathlib.Path(folder, "output"), 60)
        self.assertEqual(bench["PAGE"].read_text(), page)

    def test_a_benchmark_that_hangs_ends_at_the_limit(self):
        bench = runpy.run_path(ROOT / "tools/bench-all")
        with tempfile.TemporaryDirectory() as name:
            folder = pathlib.Path(name)
            program = folder / "terrace"
            program.write_text("#!/bin/sh\nexec sleep 60\n")
            program.chmod(0o755)
            bench["measure"].__globals__["BIN"] = name
            with self.assertRaises(subprocess.TimeoutExpired):
                bench["measure"]("fetch-tcp", 0.1)
            with self.assertRaises(subprocess.TimeoutExpired):
                bench["study"]("node-loss", folder, folder / "output", 0.1)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
