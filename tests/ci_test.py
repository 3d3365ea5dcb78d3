"""Goal: .ci/run runs the gate and the lane whose turn it is, and no retry gets around a failure.
Method: the real scripts of .ci/ in a scratch repository, whose tools only note their calls."""

import os
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest

ROOT = pathlib.Path(__file__).resolve().parents[1]
TOOLS = """build check-deploy check-engines check-install check-python check-wheel
    dev/adapter-environment dev/count-tests engine-environment gpu-check lint setup test"""
TOOL = """#!/bin/sh
call="${0#tools/}${1:+ $*}"
echo "$call" >>calls
[ "$call" != "${KILLS:-}" ] || kill -KILL $PPID
[ "$call" != "${FAILS:-}" ]
"""


class TurnTest(unittest.TestCase):
    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(suffix=" x")))
        self.root = self.home / "checkout"
        shutil.copytree(ROOT / ".ci", self.root / ".ci")
        for folder in "build", "tools/dev":
            (self.root / folder).mkdir(parents=True)
        for tool in TOOLS.split():
            (self.root / "tools" / tool).write_text(TOOL)
            (self.root / "tools" / tool).chmod(0o755)
        (self.root / ".ci/lane").write_text("vllm\n")
        self.run_in_checkout("git", "init", "--quiet")
        self.passed = self.commit()
        self.assertEqual(self.run_in_checkout(".ci/next-lane").returncode, 0)
        self.commit()

    def run_in_checkout(self, *command, **variables):
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.home)} | variables
        return subprocess.run(
            command, cwd=self.root, env=variables, capture_output=True, text=True, check=False
        )

    def commit(self, **variables):
        who = ("-c", "user.name=test", "-c", "user.email=test@example.org")
        self.run_in_checkout("git", "add", ".ci")
        self.run_in_checkout(
            "git", *who, "commit", "--allow-empty", "--message", "A change", **variables
        )
        return self.run_in_checkout("git", "rev-parse", "--short=12", "HEAD").stdout.strip()

    def ci(self, *names, **variables):
        """The exit code, and the calls of tools."""
        (self.root / "calls").write_text("")
        code = self.run_in_checkout(".ci/run", *names, **variables).returncode
        return code, (self.root / "calls").read_text().splitlines()

    def skip_the_lane(self):
        (self.root / ".ci/lane").write_text(f"asan-storage {self.commit()}\n")
        self.commit()

    def test_a_run_has_the_gate_and_one_lane(self):
        code, calls = self.ci()
        self.assertEqual(code, 0)
        gate = {"test", "test crash", "check-engines --part defaults", "check-python --lint"}
        lane = {"test extended", "check-python --rest"}
        self.assertLessEqual(gate | lane | {f"lint --since {self.passed}"}, set(calls))
        self.assertFalse([call for call in calls if "san" in call or "--part vllm" in call])

    def test_the_turns_together_run_what_all_runs(self):
        everything, seen = set(self.ci("all")[1]), set()
        for _ in range(12):  # at least one for each lane
            code, calls = self.ci()
            self.assertEqual((code, self.run_in_checkout(".ci/next-lane").returncode), (0, 0))
            seen |= set(calls)
            self.commit()
        self.assertEqual(
            *({call for call in of if "--since" not in call} for of in (seen, everything))
        )
        self.assertLessEqual({"test asan-rest", "check-deploy", "check-wheel"}, everything)

    def test_all_leaves_out_no_step(self):
        refusal = self.run_in_checkout(".ci/run", "nothing").stderr
        steps = refusal.rpartition("(")[2].strip(")\n").split()
        output = self.run_in_checkout(".ci/run", "all").stdout
        self.assertIn("tsan", steps)
        self.assertEqual([step for step in steps if f"=== {step}: passed" not in output], [])

    def test_a_failed_step_runs_again_whatever_the_file_says(self):
        self.assertEqual(self.ci(FAILS="test extended")[0], 1)
        refusal = self.run_in_checkout(".ci/next-lane")
        self.assertEqual((refusal.returncode, refusal.stderr.split()[-1]), (1, "extended"))
        self.skip_the_lane()
        self.assertEqual(self.ci(FAILS="test extended")[0], 1)
        code, calls = self.ci()
        self.assertEqual((code, "test extended" in calls), (0, True))
        self.assertNotIn("test extended", self.ci()[1])

    def test_a_failure_of_any_run_holds_the_turn(self):
        def is_held():
            return self.run_in_checkout(".ci/next-lane", self.passed).returncode == 1

        self.assertEqual(self.ci("all", FAILS="test asan-storage")[0], 1)
        self.assertTrue(is_held())
        self.run_in_checkout("git", "checkout", "--quiet", "--detach")
        self.commit(GIT_COMMITTER_DATE="2001-01-01T00:00:00")
        self.assertEqual((self.ci("asan-storage")[0], is_held()), (0, True), "an older commit")
        self.commit()
        self.assertEqual((self.ci("asan-storage")[0], is_held()), (0, False))
        self.assertEqual(
            self.ci("rdma", TERRACE_RDMA_VM="/bin/true", FAILS="check-python --client --prepare")[
                0
            ],
            1,
        )
        self.assertEqual((self.ci("rdma")[0], is_held()), (0, True), "a skip")

    def test_a_forbidden_skip_holds_the_turn(self):
        (self.root / "tools/check-python").write_text("#!/bin/sh\nmkdir -p build/reports/python\n")
        (self.root / "tools/dev/count-tests").write_text("#!/bin/sh\nexit 1\n")
        self.assertEqual(self.ci("python")[0], 1)
        self.assertEqual(self.run_in_checkout(".ci/next-lane").stderr.split()[-1], "python")

    def test_a_killed_run_owes_the_steps_that_it_did_not_reach(self):
        self.assertEqual(self.ci(KILLS="test")[0], -9)
        self.skip_the_lane()
        self.assertLessEqual({"test extended", f"lint --since {self.passed}"}, set(self.ci()[1]))

    def test_a_lane_out_of_turn_or_an_unknown_commit_is_refused(self):
        for line in f"packages {self.passed}", "extras 123456789abc", "extras":
            (self.root / ".ci/lane").write_text(line + "\n")
            self.assertEqual(self.ci(), (2, []), line)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
