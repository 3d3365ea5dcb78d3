"""Goal: node and command line work where the kernel denies io_uring, as in a container with the
default seccomp profile, and say so. Method: real processes under such a filter; every byte that comes
back is compared. Some tests of the C++ suites run with the epoll loop, too (CMakeLists.txt)."""
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

from cli_harness import PROGRAMS, CliCase, Node

WITHOUT = [sys.executable, str(pathlib.Path(__file__).with_name("without_io_uring.py"))]
MIB = 1 << 20


class WithoutIoUring(CliCase):
    """The class's node and all commands run under the filter."""

    @classmethod
    def setUpClass(cls):
        cls.scratch = tempfile.TemporaryDirectory(prefix="terrace-epoll-")
        cls.root = pathlib.Path(cls.scratch.name)
        cls.start_node()

    @classmethod
    def start_node(cls):
        with open(cls.root / "log", "a", encoding="utf-8") as log:
            cls.node = Node(cls.root / "data", before=WITHOUT, stderr=log)

    def run_terrace(self, *arguments, **options):
        return super().run_terrace(*arguments, before=WITHOUT, **options)

    def fetched(self, name, *globals_):
        out = self.root / "out"
        self.run_terrace(*globals_, "get", name, "-o", out)
        content = out.read_bytes()
        out.unlink()
        return content

    def test_files_come_back_over_tcp_and_shared_memory(self):
        for transport in ("tcp", "shm"):
            for size in (1, 65537, 40 * MIB):
                name = f"{transport}-{size}"
                path = self.write_file(name, size)
                self.run_terrace("--transport", transport, "put", path, "--key", name,
                                 "--durability", "memory")
                self.assertEqual(self.fetched(name, "--transport", transport), path.read_bytes())

    def test_what_was_stored_durably_survives_a_kill(self):
        paths = [self.write_file(f"durable-{i}", 7 * MIB + i) for i in range(8)]
        for path in paths:
            self.run_terrace("put", path, "--key", path.name, "--durability", "nvme")
        self.node.kill()
        self.start_node()
        for path in paths:
            self.assertEqual(self.fetched(path.name), path.read_bytes())

    def test_the_doctor_warns_and_names_the_cure(self):
        report = self.run_json("doctor", "--directory", self.root, code=None)
        checks = {check["check"]: check for check in report["checks"]}
        self.assertEqual(checks["io_uring"]["verdict"], "warn")
        self.assertIn("epoll", checks["io_uring"]["found"])
        self.assertIn("seccomp.json", checks["io_uring"]["advice"])
        self.assertEqual(checks[f"node {self.node.name}"]["verdict"], "ok")
        self.assertEqual(checks["lookup"]["verdict"], "ok")
        self.assertNotIn("start one", str(report))

    def test_the_node_says_which_loop_it_runs(self):
        metrics = self.node.metrics().text.splitlines()
        self.assertEqual([line for line in metrics if line.startswith("terrace_server_event_loop")],
                         ['terrace_server_event_loop_info{backend="epoll"} 1'])
        log = (self.root / "log").read_text(encoding="utf-8")
        self.assertIn("event=event_loop backend=epoll", log)
        self.assertIn("Operation not permitted", log)


class Forced(unittest.TestCase):
    def test_a_wrong_word_in_the_variable_is_refused(self):
        done = subprocess.run([PROGRAMS / "terraced", "--dev"], capture_output=True, text=True,
                              env={**os.environ, "TERRACE_EVENT_LOOP": "uring"}, check=False)
        self.assertEqual(done.returncode, 2)
        self.assertIn("it takes auto, io_uring or epoll", done.stderr)


if __name__ == "__main__":
    unittest.main()
