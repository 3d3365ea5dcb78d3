"""Goal: the mailbox and the view counters are right on a CPU that reorders accesses, as arm64 does.
Method: the model checker Relacy runs their real sources under C++'s memory model. Each canary makes
one kind of operation relaxed, and must fail."""

import pathlib
import re
import subprocess
import sys
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[2]
SOURCES = ["base/loop/mailbox.h", "base/loop/mailbox.cc", "base/system/view_counter.h"]
MODELS = {
    r"std::atomic_thread_fence": "model::fence",
    r"std::atomic": "model::Atomic",
    r"std::mutex": "model::Mutex",
    r"::(eventfd|read|write)\(": r"model::Event::\1(",
}


class Ordering(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        scratch = tempfile.TemporaryDirectory()
        cls.addClassCleanup(scratch.cleanup)
        for name in SOURCES:
            text = (ROOT / name).read_text()
            for real, model in MODELS.items():
                text = re.sub(real, model, text)
            copy = pathlib.Path(scratch.name, name)
            copy.parent.mkdir(parents=True, exist_ok=True)
            copy.write_text(text)
        cls.program = f"{scratch.name}/scenarios"
        # Relacy switches stacks with longjmp, which _FORTIFY_SOURCE forbids.
        flags = ["-std=c++20", "-O1", "-U_FORTIFY_SOURCE", f"-I{scratch.name}", f"-I{ROOT}"]
        flags.append("-fno-sized-deallocation")  # it replaces only the plain operator delete
        source = ROOT / "tests/ordering/scenarios.cc"
        subprocess.run(["c++", *flags, source, "-o", cls.program], check=True)

    def search(self, *words, status):
        done = subprocess.run([self.program, *words], capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout

    def test_the_mailbox_loses_no_task_and_no_wake_up(self):
        print(self.search("mailbox", status=0))

    def test_a_mailbox_with_relaxed_operations_fails(self):
        self.assertIn("DEADLOCK", self.search("mailbox", "store", status=1))
        for operation in ("load", "exchange", "compare"):
            with self.subTest(operation):
                self.assertRegex(self.search("mailbox", operation, status=1), "DEADLOCK|DATA RACE")

    def test_a_valid_view_had_the_right_bytes(self):
        print(self.search("view", status=0))

    def test_a_view_counter_without_either_fence_fails(self):
        for operation in ("read_fence", "write_fence"):
            with self.subTest(operation):
                self.assertIn("valid && wrong_bytes", self.search("view", operation, status=1))


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
