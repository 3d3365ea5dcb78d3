"""Runs steps, records their outcomes, and sums a run up."""

import os
import pathlib
import random
import shutil
import time
from collections.abc import Mapping, Sequence

from dev.history import head
from dev.source_graph import ROOT

from checks import reports
from checks.inputs import Snapshot, has_test_filter
from checks.plan import COMPILING_MINUTES, Plan, Reason, Standing, still_fits
from checks.process import run_command
from checks.records import Outcome, Record, Records
from checks.release import audit
from checks.table import Build, Level, Step
from checks.verdict import Attempt, Verdict, judge

_REPORTS = ROOT / "build/reports"
_SEEDS = 32768
# A step of a run without a budget is stopped after so many times its minutes, or after an hour.
_LIMIT_FACTOR = 3
_LEAST_LIMIT_MINUTES = 60


def _results_in(folder: pathlib.Path) -> list[reports.Result]:
    folders = sorted({report.parent for report in folder.rglob("*.xml")})
    results = (result for each in folders for result in reports.read_folder(each))
    return reports.merged(map(reports.excuse_etcd, results))


def _seed_for(standing: Standing) -> int:
    """A step that has failed gets the same seed again, so that no other seed hides its fault."""
    if standing.failure:
        return standing.failure.seed
    return int(os.environ.get("TERRACE_SEED") or random.randrange(_SEEDS))


def _attempt(step: Step, seed: int, limit_minutes: float) -> Attempt:
    folder = _REPORTS / step.name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    log = folder / "output.log"
    environment = os.environ | {"TERRACE_REPORTS": str(folder)}
    # With this variable, a simulation runs only one of its seeds.
    environment.pop("TERRACE_SEED", None)
    begin = time.monotonic()
    code = run_command(f"seed={seed}; {step.command}", environment, log, 60 * limit_minutes)
    return Attempt(code, time.monotonic() - begin, _results_in(folder), log)


class Runner:
    """One run. folders is that of the table."""

    def __init__(self, records: Records, folders: Mapping[str, str]) -> None:
        self._records = records
        self._folders = folders
        self._begin = time.monotonic()
        self._built: set[Build] = set()
        self._results: list[reports.Result] = []
        self._passed: list[str] = []
        self._failed: list[str] = []
        self._skipped: list[str] = []
        self._put_off: list[str] = []
        self._notes: list[str] = []

    def run_plan(self, plan: Plan, budget_minutes: float) -> None:
        for standing, obstacle in plan.put_off:
            self._postpone(standing, obstacle)
        for standing in plan.chosen:
            elapsed = self._elapsed_seconds() / 60
            if not still_fits(standing, self._built, elapsed, budget_minutes):
                self._postpone(standing, f"the run had already taken {elapsed:.0f} minutes")
            elif standing.reason == Reason.ALWAYS:
                self.run_step(standing)
            else:
                self.run_step(standing, budget_minutes + COMPILING_MINUTES - elapsed)

    def run_step(self, standing: Standing, minutes_left: float | None = None) -> None:
        """minutes_left: until the end of the run, if it has a budget."""
        step = standing.step
        expected_minutes = standing.cold_minutes(self._built)
        limit_minutes = minutes_left or max(_LIMIT_FACTOR * expected_minutes, _LEAST_LIMIT_MINUTES)
        seed = _seed_for(standing)
        with_seed = f", TERRACE_SEED={seed}" if "$seed" in step.command else ""
        print(f"=== {step.name}, at {self._elapsed_seconds():.0f} s{with_seed}", flush=True)
        hashes = Snapshot(self._folders).hashes(step)
        commit = head()
        attempt = _attempt(step, seed, limit_minutes)
        self._built |= step.needs
        self._results += attempt.results
        verdict = judge(attempt, expected_minutes, has_failed_before=bool(standing.failure))
        print(f"=== {step.name}: {verdict.value} after {attempt.seconds:.0f} s", flush=True)

        def record(outcome: Outcome) -> None:
            end = time.time()
            made = Record(outcome, *hashes, *commit, end, attempt.seconds, seed, has_test_filter())
            self._records.add(step.name, made, attempt.results, attempt.log)

        if verdict == Verdict.SKIPPED:
            self._skip(step, attempt.last_line())
        elif verdict == Verdict.STOPPED:
            record(Outcome.FAILED)
            self._postpone(standing, "the run's time ended. The next run takes it first")
        elif verdict == Verdict.FAILED:
            record(Outcome.FAILED)
            kept = self._records.log_of(step.name, hashes.inputs)
            self._fail(step, f"{attempt.cause()}{with_seed}. Its output is in {kept}")
        else:
            self._passed.append(step.name)
            if Snapshot(self._folders).hashes(step) == hashes:
                record(Outcome.PASSED)
            else:
                self._notes.append(f"not recorded: {step.name}: its inputs changed while it ran")

    def check_release(self, steps: Sequence[Step]) -> None:
        """Fails each of the steps whose records do not suffice for a release."""
        snapshot = Snapshot(self._folders)
        found = audit(self._records, {step.name: snapshot.hashes(step).inputs for step in steps})
        self._results += found.results
        for step in steps:
            if step.name in found.faults and step.name not in self._failed:
                self._fail(step, found.faults[step.name])
            elif step.name in self._skipped:
                self._fail(step, "a release allows no skip")

    def note(self, line: str) -> None:
        """Adds a line to the summary."""
        self._notes.append(line)

    def finish(self) -> bool:
        """Prints the summary. Returns whether the run has passed."""
        print("=== summary")
        if self._results:
            print(*reports.summary(reports.merged(self._results)), sep="\n")
        for line in self._notes:
            print(line)
        if self._put_off:
            print(f"to run what was put off: .ci/run {' '.join(self._put_off)}")
        counts = {
            "passed": self._passed,
            "failed": self._failed,
            "skipped": self._skipped,
            "put off": self._put_off,
        }
        listed = ", ".join(f"{word} {len(names)}" for word, names in counts.items())
        print(f"steps: {listed}; {self._elapsed_seconds():.0f} s in all", flush=True)
        return not self._failed

    def _elapsed_seconds(self) -> float:
        return time.monotonic() - self._begin

    def _fail(self, step: Step, why: str) -> None:
        self._failed.append(step.name)
        self._notes.append(f"FAILED: {step.name}: {why}")

    def _skip(self, step: Step, why: str) -> None:
        if step.level == Level.ALWAYS:
            self._fail(step, f"it must always run: {why}")
            return
        self._skipped.append(step.name)
        self._notes.append(f"skipped: {step.name}: {why}")

    def _postpone(self, standing: Standing, why: str) -> None:
        step = standing.step
        if standing.failure and step.level != Level.LONG and not step.known_failure:
            self._fail(step, f"it has failed before, and {why}. First pass .ci/run {step.name}")
            return
        if standing.failure and not step.known_failure:
            why = f"it has FAILED before, and {why}"
        self._put_off.append(step.name)
        self._notes.append(f"put off: {step.name}: {why}")
