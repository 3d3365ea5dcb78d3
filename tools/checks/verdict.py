"""Decides what the end of a step's command means."""

import enum
import pathlib
from typing import NamedTuple

from checks import reports

_CANNOT_RUN_HERE = 77  # an exit code
_HANG_FACTOR = 2  # of the minutes with cold caches


class Verdict(enum.Enum):
    PASSED = "passed"
    FAILED = "FAILED"
    SKIPPED = "skipped"
    STOPPED = "stopped"  # before its time, because that of the whole run had ended


class Attempt(NamedTuple):
    """One execution of a step's command."""

    code: int | None  # its exit code, or None if it was stopped
    seconds: float
    results: list[reports.Result]
    log: pathlib.Path

    def last_line(self) -> str:
        return self.log.read_text(errors="replace").strip().rpartition("\n")[2]

    def cause(self) -> str:
        """Of a failure."""
        if self.code is None:
            return f"it was stopped after {self.seconds:.0f} s"
        return f"exit code {self.code}" if self.code else "a report has a failure"


def judge(attempt: Attempt, expected_minutes: float, *, has_failed_before: bool) -> Verdict:
    """expected_minutes: of the step and its builds, with cold caches."""
    if any(result.is_failure for result in attempt.results):
        return Verdict.FAILED
    if attempt.code is None:
        hangs = attempt.seconds >= 60 * _HANG_FACTOR * expected_minutes
        return Verdict.FAILED if hangs or has_failed_before else Verdict.STOPPED
    if attempt.code == _CANNOT_RUN_HERE:
        return Verdict.SKIPPED
    return Verdict.PASSED if attempt.code == 0 else Verdict.FAILED
