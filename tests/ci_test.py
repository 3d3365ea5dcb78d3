"""Goal: .ci/run follows a change, resumes, keeps its budget, and no retry gets around a failure.
Method: the real runner in a scratch repository, whose steps only note their calls. Further tests
hold the project's own table against the checkout."""

import functools
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import unittest

from support.waiting import until

ROOT = pathlib.Path(__file__).resolve().parents[1]
sys.path.insert(0, str(ROOT / "tools"))

from checks import plan, reports  # noqa: E402
from checks.inputs import Hashes, matching, subject_files  # noqa: E402
from checks.table import Build, Level, Step, read_table  # noqa: E402
from checks.verdict import Attempt, Verdict, judge  # noqa: E402
from dev.source_graph import all_files  # noqa: E402

RUNNER = (
    ".ci/run",
    "tools/checks/",
    "tools/dev/*.py",
    "tools/dev/packages.txt",
    "tools/environment",
)
# A file in HOME with the name of a step is a script for that step.
TOOL = """#!/bin/sh
echo "$1" >>"$HOME/calls"
[ ! -e "$HOME/$1" ] || . "$HOME/$1"
"""
HEAD_OF_TABLE = """
[folders]
DATA = "../data"
[builds]
slow = { warm_minutes = 0, cold_minutes = 5 }
"""
ROWS = {
    "tests": 'level = "always"\ninputs = ["*"]\nminutes = 10',
    "timed": 'level = "release"\ninputs = ["node/", "$DATA"]\nminutes = 20',
    "vllm": 'level = "release"\ninputs = ["node/", "vllm/"]\nsubject = ["vllm/"]\nminutes = 20',
    "sglang": 'level = "release"\ninputs = ["sglang/", "!*.md"]\nminutes = 20\nneeds = ["slow"]',
    "old": 'level = "long"\ninputs = ["vllm/internals"]\nminutes = 5\nestimated = true',
}
OF_RELEASE = ["tests", "timed", "vllm", "sglang"]


def report(name, inside=""):
    """A script that writes a report of one test."""
    text = f'<testsuite><testcase name="{name}">{inside}</testcase></testsuite>'
    return f"echo '{text}' >\"$TERRACE_REPORTS/tests.xml\""


class Checkout(unittest.TestCase):
    """A repository whose only commit is its last release."""

    def setUp(self):
        self.home = pathlib.Path(self.enterContext(tempfile.TemporaryDirectory(suffix=" x")))
        self.root = self.home / "checkout"
        for name in matching(RUNNER, all_files()):
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, self.root / name)
        self.write("tool", TOOL).chmod(0o755)
        self.write(".gitignore", "build/\n__pycache__/\n")
        self.write_table(ROWS)
        for name in "node/a", "vllm/a", "vllm/internals", "sglang/a":
            self.write(name, "")
        self.git("init", "--quiet")
        self.write("tests/released/commits.txt", f"# a comment\n{self.commit()}\n")

    def write(self, name, text):
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def write_table(self, rows):
        steps = (
            f'[steps.{name}]\ncommand = "./tool {name} $seed"\n{rows[name]}\n' for name in rows
        )
        self.write(".ci/steps.toml", HEAD_OF_TABLE + "".join(steps))

    def variables(self, **more):
        return {"PATH": os.environ["PATH"], "HOME": str(self.home)} | more

    def git(self, *arguments, **variables):
        command = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org", *arguments]
        environment = self.variables(**variables)
        return subprocess.check_output(command, cwd=self.root, env=environment, text=True).strip()

    def commit(self, *changed, **variables):
        for name in changed:
            self.write(name, os.urandom(8).hex())
        self.git("add", "--all")
        self.git("commit", "--quiet", "--allow-empty", "--message", "A change", **variables)
        return self.git("rev-parse", "HEAD")

    def script(self, step, text):
        (self.home / step).write_text(text)

    def start(self, *arguments, **variables):
        (self.home / "calls").write_text("")
        return subprocess.Popen(
            [".ci/run", *arguments],
            cwd=self.root,
            env=self.variables(**variables),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    def ci(self, *arguments, **variables):
        """The exit code, and the steps that ran. Keeps the output."""
        process = self.start(*arguments, **variables)
        self.output = process.communicate()[0]
        self.assertNotIn("Traceback", self.output)
        return process.returncode, self.calls()

    def calls(self):
        return (self.home / "calls").read_text().split()


class PlainRunTest(Checkout):
    def test_a_change_gets_its_suite_with_and_without_records(self):
        for engine in "vllm", "sglang", "vllm":
            self.commit(f"{engine}/a")
            self.assertEqual(self.ci(), (0, ["tests", engine]))

    def test_uncommitted_new_and_deleted_files_are_changes(self):
        self.write("sglang/new file", "")
        self.assertEqual(self.ci(), (0, ["tests", "sglang"]))
        (self.root / "vllm/a").unlink()
        self.assertEqual(self.ci(), (0, ["tests", "vllm"]))

    def test_the_newest_change_comes_first_and_the_rest_is_named_and_not_forgotten(self):
        self.commit("node/a")
        self.commit("sglang/a")
        self.commit("vllm/a")
        self.commit("README.md")
        self.assertEqual(self.ci(), (0, ["tests", "vllm"]))
        self.assertIn("to run what was put off: .ci/run sglang timed\n", self.output)
        self.assertEqual(self.ci(), (0, ["tests", "sglang"]))
        self.assertEqual(self.ci(), (0, ["tests", "timed"]))
        self.assertNotIn("put off:", self.output)

    def test_commits_of_the_manual_do_not_push_out_the_suite_of_their_code(self):
        self.write_table(ROWS | {"manual": 'level = "release"\ninputs = ["*.md"]\nminutes = 20'})
        for name in "node/a", "vllm/a", "README.md", "docs/chart.svg":
            self.commit(name)
        self.assertEqual(self.ci(), (0, ["tests", "vllm"]))
        self.assertIn("to run what was put off: .ci/run manual timed\n", self.output)

    def test_the_step_that_passed_longest_ago_fills_the_time(self):
        order = ["sglang", "timed", "vllm"]
        for step in order:
            self.ci(step)
        self.assertEqual([self.ci()[1][1] for _ in range(4)], [*order, "sglang"])

    def test_a_clone_without_history_takes_every_step_for_changed(self):
        self.commit("README.md")
        self.git("clone", "--quiet", "--depth=1", self.root.as_uri(), self.home / "shallow")
        self.root = self.home / "shallow"
        self.assertEqual(self.ci(), (0, ["tests", "timed"]))
        for step in "vllm", "sglang", "old":
            self.assertIn(f"put off: {step}:", self.output)
        code, calls = self.ci("--minutes", "100")
        self.assertEqual((code, sorted(calls)), (0, sorted([*OF_RELEASE, "old"])))

    def test_a_shallow_clone_fetches_the_last_release_and_follows_the_change(self):
        shutil.copy(ROOT / "tools/dev/fetch-releases", self.root / "tools/dev")
        self.commit("sglang/a")
        self.git("clone", "--quiet", "--depth=1", self.root.as_uri(), self.home / "shallow")
        self.root = self.home / "shallow"
        self.assertEqual(self.ci(), (0, ["tests", "sglang"]))

    def test_an_unpacked_archive_takes_every_step_for_changed(self):
        shutil.rmtree(self.root / ".git")
        code, calls = self.ci("--minutes", "100")
        self.assertEqual((code, calls), (0, [*OF_RELEASE, "old"]))
        self.assertEqual(self.ci("release"), (0, []))

    def test_a_long_step_follows_its_inputs(self):
        self.commit("vllm/internals")
        self.assertEqual(self.ci(), (0, ["tests", "vllm"]))
        self.assertIn("put off: old: its 10 minutes do not fit", self.output)
        self.assertEqual(self.ci(), (0, ["tests", "old"]))
        self.commit("vllm/a")
        self.assertEqual(self.ci("long"), (0, []))
        self.commit("vllm/internals")
        self.assertEqual(self.ci(), (0, ["tests", "vllm", "old"]))

    def test_a_known_failure_is_named_and_fails_only_a_release(self):
        self.write_table(ROWS | {"vllm": ROWS["vllm"] + '\nknown_failure = "five cells"'})
        self.script("vllm", "exit 1")
        self.assertEqual(self.ci("release")[0], 1)
        code, calls = self.ci()
        self.assertEqual((code, "vllm" in calls), (0, False))
        self.assertIn("put off: vllm: it is known to fail: five cells", self.output)


class FailureTest(Checkout):
    def test_a_failed_step_comes_before_a_change_until_it_has_passed(self):
        self.script("sglang", "exit 1")
        self.assertEqual(self.ci("sglang"), (1, ["sglang"]))
        self.commit("vllm/a")
        self.assertEqual(self.ci(), (1, ["tests", "sglang"]))
        self.script("sglang", "")
        self.assertEqual(self.ci(), (0, ["tests", "sglang"]))
        self.assertEqual(self.ci(), (0, ["tests", "vllm"]))

    def test_a_failure_that_gets_no_time_fails_the_run(self):
        self.script("vllm", "exit 1")
        self.ci("vllm")
        self.assertEqual(self.ci("--minutes", "15"), (1, ["tests"]))
        self.assertIn("First pass .ci/run vllm", self.output)

    def test_neither_an_older_commit_nor_a_skip_makes_up_for_a_failure(self):
        def state():
            self.ci("--status", "--json", "vllm")
            return json.loads(self.output)["steps"][0]["state"]

        self.script("vllm", "exit 1")
        self.ci("vllm")
        self.script("vllm", "exit 77")
        self.assertEqual((self.ci("vllm")[0], state()), (0, "failed"))
        self.script("vllm", "")
        self.commit("vllm/a", GIT_COMMITTER_DATE="2001-01-01T00:00:00")
        self.ci("vllm")
        self.commit("vllm/a")
        self.assertEqual(state(), "failed")
        self.assertEqual((self.ci("vllm")[0], state()), (0, "passed"))

    def test_a_pass_of_chosen_tests_does_not_make_up_for_a_failure(self):
        self.script("vllm", '[ -n "$GTEST_FILTER" ]')
        self.ci("vllm")
        self.assertEqual(self.ci("vllm", GTEST_FILTER="Few*")[0], 0)
        self.commit("node/a")
        self.assertEqual(self.ci(), (1, ["tests", "vllm"]))

    def test_a_failed_long_step_is_repeated_or_named(self):
        self.script("old", "exit 1")
        self.ci("old")
        self.assertEqual(self.ci(), (1, ["tests", "old"]))
        self.assertEqual(self.ci("--minutes", "15"), (0, ["tests"]))
        self.assertIn("put off: old: it has FAILED before", self.output)
        self.assertEqual(self.ci("release")[0], 0)
        self.assertIn("long steps that have FAILED: .ci/run old\n", self.output)

    def test_a_failure_keeps_its_output_and_its_seed(self):
        self.script("vllm", 'echo "drew $2$TERRACE_SEED"; exit 1')
        self.ci("vllm", TERRACE_SEED="123456")
        self.ci("vllm", TERRACE_SEED="7")
        kept = self.output.partition("Its output is in ")[2].splitlines()[0]
        self.assertEqual(pathlib.Path(kept).read_text(), "drew 123456\n")

    def test_a_report_fails_a_step_whose_command_passed(self):
        for inside in "<failure/>", '<skipped message="no torch"/>', "<broken":
            self.script("vllm", report("one", inside))
            self.assertEqual(self.ci("vllm")[0], 1, inside)
            self.assertIn("tests: 0 passed, 1 failed, 0 skipped\n", self.output)

    def test_the_level_always_cannot_skip(self):
        self.script("tests", "exit 77")
        self.assertEqual(self.ci("always")[0], 1)


class ReleaseTest(Checkout):
    def test_it_resumes_after_a_failure_and_after_a_kill(self):
        self.script("timed", "exit 1")
        self.script("sglang", "kill -KILL $(cat ../runner)")
        process = self.start("release")
        (self.home / "runner").write_text(str(process.pid))
        process.communicate()
        self.assertEqual((process.returncode, self.calls()), (-signal.SIGKILL, OF_RELEASE))
        self.script("timed", "")
        self.script("sglang", "")
        self.assertEqual(self.ci("release"), (0, ["timed", "sglang"]))
        self.assertEqual(self.ci("release"), (0, []))
        self.assertEqual(self.ci("release", "--again"), (0, OF_RELEASE))

    def test_each_input_voids_the_passes_that_depend_on_it(self):
        self.ci("release")
        changes = {
            "node/a": ["tests", "timed", "vllm"],
            "sglang/notes.md": ["tests"],
            "../data/trace": ["timed"],
            "build/ignored": [],
        }
        for name, steps in changes.items():
            self.write(name, "new")
            self.assertEqual(self.ci("release"), (0, steps), name)
        (self.root / "sglang/a").chmod(0o755)
        self.assertEqual(self.ci("release"), (0, ["tests", "sglang"]))
        self.assertEqual(self.ci("release", GTEST_FILTER="Few*"), (0, OF_RELEASE))

    def test_a_skipped_step_fails_a_release_and_no_other_run(self):
        self.script("vllm", "echo install the machine; exit 77")
        self.assertEqual(self.ci("vllm")[0], 0)
        self.assertIn("skipped: vllm: install the machine\n", self.output)
        self.assertEqual(self.ci("release")[0], 1)
        self.assertEqual(self.ci("release"), (1, ["vllm"]))

    def test_an_earlier_pass_does_not_excuse_a_skip(self):
        self.ci("release")
        self.script("vllm", "exit 77")
        self.assertEqual(self.ci("release", "--again"), (1, OF_RELEASE))

    def test_a_skipped_test_fails_a_release_unless_another_step_ran_it(self):
        self.script("tests", report("gpu", '<skipped message="no GPU"/>'))
        self.script("vllm", report("one", '<skipped message="needs root"/>'))
        self.assertEqual(self.ci("release")[0], 1)
        self.assertIn("FAILED: vllm: it skipped 1 tests: one: needs root", self.output)
        self.script("sglang", report("one"))
        self.assertEqual(self.ci("sglang")[0], 0)
        self.assertEqual(self.ci("release"), (0, ["vllm"]))
        self.assertIn("tests: 1 passed, 0 failed, 1 skipped\n", self.output)

    def test_a_pass_does_not_count_if_its_inputs_changed_meanwhile(self):
        self.script("sglang", "echo edit >sglang/a")
        self.assertEqual(self.ci("release")[0], 1)
        self.assertIn("not recorded: sglang", self.output)
        self.assertEqual(self.ci("release"), (0, ["tests", "sglang"]))

    def test_a_record_of_a_newer_checkout_counts(self):
        self.ci("release")
        (record,) = self.home.glob(".cache/terrace/checks/vllm/*.json")
        record.write_text(json.dumps(json.loads(record.read_text()) | {"new_field": 1}))
        self.assertEqual(self.ci("release"), (0, []))

    def test_a_damaged_record_repeats_its_step(self):
        self.ci("release")
        (record,) = self.home.glob(".cache/terrace/checks/vllm/*.json")
        for text in "{", json.dumps(json.loads(record.read_text()) | {"end_time": "noon"}):
            record.write_text(text)
            self.assertEqual(self.ci("release"), (0, ["vllm"]))


class ProcessTest(Checkout):
    def test_a_stop_ends_the_step_and_its_other_sessions(self):
        self.script("tests", "setsid flock ../lock sh -c 'touch ../started; sleep 600'")
        process = self.start("always")
        until((self.home / "started").exists, "the step has started")
        process.terminate()
        process.communicate()
        self.assertEqual(process.returncode, 130)
        subprocess.run(["flock", "--timeout", "60", self.home / "lock", "true"], check=True)
        self.assertEqual(list(self.home.glob(".cache/terrace/checks/*/*.json")), [])

    def test_a_daemon_does_not_hold_the_run(self):
        self.script("tests", "flock ../lock true & sleep 0; echo done")
        with open(self.home / "lock", "w") as lock:
            subprocess.run(["flock", str(lock.fileno())], pass_fds=[lock.fileno()], check=True)
            self.assertEqual(self.ci("always"), (0, ["tests"]))
        self.assertIn("\ndone\n", self.output)

    def test_a_step_that_the_end_of_the_run_stops_fails_the_second_time(self):
        runner = (self.root / "tools/checks/runner.py").read_text()
        self.assertIn("60 * limit_minutes", runner)
        shortened = runner.replace("60 * limit_minutes", "1 if step.name == 'vllm' else 600")
        self.write("tools/checks/runner.py", shortened)
        self.script("vllm", "sleep 600")
        self.commit("vllm/a")
        self.assertEqual(self.ci()[0], 0)
        self.assertIn("put off: vllm: the run's time ended", self.output)
        self.commit("sglang/a")
        self.assertEqual(self.ci()[0], 1)
        self.assertIn("FAILED: vllm: it was stopped", self.output)

    def test_a_reader_may_leave_and_a_cache_must_be_writable(self):
        process = self.start("always")
        process.stdout.close()
        self.assertEqual(process.wait(), 130)
        self.assertEqual(self.ci(XDG_CACHE_HOME=str(self.root / "tool")), (2, []))
        self.assertIn("Set XDG_CACHE_HOME", self.output)

    def test_wrong_usage_and_a_wrong_table_run_nothing(self):
        for arguments in ["sglnag"], ["--minutes", "0"], ["--json"], ["vllm", "--plan"]:
            self.assertEqual(self.ci(*arguments), (2, []), arguments)
        for wrong, named in {
            "minuets = 1": "minuets",
            'needs = ["fast"]': "fast",
            'subject = ["@none"]': "none",
            'subject = "vllm/"': "subject must be a list",
            "minutes = 2": "cannot read",
            "[step.misspelled]": "no section step",
            '[aliases]\nloop = ["loop"]': "alias loop",
            'subject = ["@loop"]\n[files]\nloop = ["@loop"]': "names itself",
            '[steps.x]\nlevel = "long"\ninputs = []\ncommand = []\nminutes = 1': "command must",
            '[steps.x]\nlevel = "long"\ninputs = []\ncommand = ""\nminutes = "1"': "minutes must",
        }.items():
            self.write_table(ROWS | {"tests": f"{ROWS['tests']}\n{wrong}"})
            self.assertEqual(self.ci(), (2, []), wrong)
            self.assertIn(named, self.output)


class BudgetTest(unittest.TestCase):
    def test_a_stopped_step_fails_if_it_hung_or_a_test_had_failed(self):
        def verdict(minutes, *results):
            attempt = Attempt(None, 60 * minutes, list(results), ROOT)
            return judge(attempt, expected_minutes=10, has_failed_before=False)

        self.assertEqual(verdict(19), Verdict.STOPPED)
        self.assertEqual(verdict(20), Verdict.FAILED)
        self.assertEqual(verdict(1, reports.Result("a", reports.Outcome.FAILED)), Verdict.FAILED)

    def test_a_cold_build_counts_once_and_spare_time_ends_with_the_budget(self):
        build = Build("asan", warm_minutes=1, cold_minutes=20)
        step = Step("asan", Level.RELEASE, "", (), (), minutes=10, needs=frozenset([build]))
        changed = plan.Standing(step, has_changed=True)
        self.assertTrue(plan.still_fits(changed, [], 35, 40))
        self.assertFalse(plan.still_fits(changed, [], 36, 40))
        self.assertTrue(plan.still_fits(changed, [build], 55, 40))
        self.assertTrue(plan.still_fits(plan.Standing(step), [build], 30, 40))
        self.assertFalse(plan.still_fits(plan.Standing(step), [build], 31, 40))

    def test_a_guess_counts_twice_also_when_its_step_is_about_to_start(self):
        step = Step("old", Level.LONG, "", (), (), minutes=10, needs=frozenset(), estimated=True)
        changed = plan.Standing(step, has_changed=True)
        self.assertTrue(plan.still_fits(changed, [], 45, 40))
        self.assertFalse(plan.still_fits(changed, [], 46, 40))


@functools.cache
def own_table():
    return read_table(ROOT / ".ci/steps.toml")


def plan_after(*changed, commit="a"):
    """Of a machine without records."""
    ages = dict.fromkeys(changed, 1)
    steps = own_table().steps.values()
    return plan.make_plan(
        [plan.standing_of(s, Hashes("", ""), [], ages) for s in steps], 40, commit
    )


class OwnTableTest(unittest.TestCase):
    def test_each_pattern_names_a_file(self):
        steps = own_table().steps.values()
        patterns = {each.lstrip("!") for step in steps for each in step.inputs + step.subject}
        unused = [each for each in patterns if each[0] != "$" and not matching([each], all_files())]
        self.assertEqual(unused, [])

    def test_each_pattern_of_a_subject_names_an_input(self):
        for step in own_table().steps.values():
            inputs = matching(step.inputs, all_files()) | set(step.inputs)
            wanted = [each for each in step.subject if each[0] != "!"]
            self.assertEqual(
                [each for each in wanted if not matching([each], inputs)], [], step.name
            )

    def test_a_change_of_any_code_adds_a_step(self):
        steps = [step for step in own_table().of_release() if step.level != Level.ALWAYS]
        followed = set().union(*(subject_files(step, all_files()) for step in steps))
        always_tested = [
            "*.md",
            "docs/",
            "mkdocs.yml",
            "tools/docs",
            "tools/manual/",
            "python/tests/sdk/",
        ]
        self.assertEqual(sorted(all_files() - followed - matching(always_tested, all_files())), [])

    def test_a_change_gets_its_suites_within_the_budget(self):
        engines = "python/terrace/engines"
        for name, suites in {
            f"{engines}/vllm/connector/options.py": {"defaults", "vllm-connector", "vllm-features"},
            f"{engines}/sglang/linker/loads.py": {"sglang"},
            f"{engines}/transformers/cache.py": {"transformers"},
            f"{engines}/lmcache/__init__.py": {"integrations"},
            "storage/allocator/extent_map.cc": {"asan-storage", "crash"},
            "transport/tcp/tcp_peer.cc": {"asan-storage", "tsan"},
            "transport/rdma/ports/port_choice.cc": {"asan-storage", "rdma"},
            "server/node/main.cc": {"asan-system"},
            "client/capi/capi_test.cc": {"asan-system", "tsan"},
            "docs/sdk/python.md": {"thorough"},
            "deploy/compose/node.toml": {"deploy"},
        }.items():
            self.assertIn(name, all_files())
            for commit in "abcde":
                made = plan_after(name, commit=commit)
                chosen = {each.step.name for each in made.chosen}
                self.assertLessEqual({"tests", "lint-python", "lint-cpp"} | suites, chosen, name)
                self.assertLessEqual(made.minutes, 40)

    def test_without_records_the_commits_take_turns_at_all_steps_of_a_release(self):
        plans = [plan_after(commit=str(number)) for number in range(100)]
        chosen = {each.step for made in plans for each in made.chosen}
        wanted = {step for step in own_table().of_release() if not step.known_failure}
        self.assertEqual(wanted - chosen, set())

    def test_the_released_names_still_work(self):
        of_ci = """all gate vllm extras asan-storage engines packages asan-system models threads
            asan-rest tests crash defaults released install gpu deploy wheel python extended rdma
            tables tsan lint"""
        subjects = """seeds seeds-asan seeds-tsan slow fuzz matrix families layouts compiled
            defaults releases oldest soak manual model rdma conda names repairs eviction models
            clusters upgrade arm64-mix arm64-dist arm64 lint release"""
        for name in *of_ci.split(), *(f"long-{subject}" for subject in subjects.split()):
            self.assertTrue(own_table().choose([name]), name)


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
