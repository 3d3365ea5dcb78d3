"""Chooses the steps of a plain run. The functions read no file and no clock."""

import dataclasses
import enum
import hashlib
import math
from collections.abc import Iterable, Mapping, Sequence

from checks.inputs import Hashes, subject_files
from checks.records import Outcome, Record
from checks.table import Build, Level, Step

# A machine's speed varies, so a plan does not use the whole budget.
_PLANNED_SHARE = 0.95
# Of the estimated minutes of a long step, until it has passed on this machine.
_ESTIMATE_FACTOR = 2
# What a run with cold caches may take beyond its budget.
COMPILING_MINUTES = 25


class Reason(enum.IntEnum):
    """Why a step runs. The most urgent reason comes first."""

    ALWAYS = 0
    FAILED = 1
    CHANGED = 2
    SPARE_TIME = 3


@dataclasses.dataclass(frozen=True)
class Standing:
    """What the records and the history say of a step."""

    step: Step
    has_passed: bool = False  # with the present inputs
    last_pass: Record | None = None
    failure: Record | None = None  # that no pass has made up for
    has_changed: bool = False  # its subject
    change_age: float = math.inf  # of its subject's last change: see history.change_ages

    @property
    def reason(self) -> Reason:
        if self.step.level == Level.ALWAYS:
            return Reason.ALWAYS
        if self.failure:
            return Reason.FAILED
        return Reason.CHANGED if self.has_changed else Reason.SPARE_TIME

    @property
    def is_guess(self) -> bool:
        """Whether nothing confirms the minutes of this long step."""
        return self.step.level == Level.LONG and self.step.estimated and not self.last_pass

    @property
    def minutes(self) -> float:
        return self.step.minutes * (_ESTIMATE_FACTOR if self.is_guess else 1)

    def warm_minutes(self, built: Iterable[Build]) -> float:
        """Of the step, and of those of its builds that the run has not made yet."""
        return self.minutes + sum(build.warm_minutes for build in self.step.needs.difference(built))

    def cold_minutes(self, built: Iterable[Build]) -> float:
        """The same, if no cache has those builds."""
        return self.minutes + sum(build.cold_minutes for build in self.step.needs.difference(built))


@dataclasses.dataclass(frozen=True)
class Plan:
    chosen: list[Standing]  # in the order in which they run
    put_off: list[tuple[Standing, str]]  # steps that failed or changed, and why they do not run
    minutes: float  # of the chosen steps, with warm caches


def standing_of(
    step: Step, hashes: Hashes, records: Sequence[Record], change_ages: Mapping[str, int]
) -> Standing:
    """records: the step's, the oldest first. change_ages: by file that differs from the last
    release, the age of its last change."""
    passes = [record for record in records if record.outcome == Outcome.PASSED]
    present = next((record for record in records if record.inputs == hashes.inputs), None)
    # Neither a pass of an older commit nor one of chosen tests makes up for a failure.
    valid = [each for each in records if each.outcome == Outcome.FAILED or not each.is_filtered]
    newest = max(valid, key=lambda record: (record.commit_time, record.end_time), default=None)
    decisive = present or newest
    ages = [change_ages[name] for name in subject_files(step, change_ages)]
    if passes:
        has_changed = all(record.subject != hashes.subject for record in passes)
    else:
        has_changed = bool(ages)
    return Standing(
        step=step,
        has_passed=present in passes,
        last_pass=passes[-1] if passes else None,
        failure=decisive if decisive and decisive.outcome == Outcome.FAILED else None,
        has_changed=has_changed and bool(step.subject),
        change_age=min(ages, default=math.inf),
    )


def _urgency(standing: Standing, commit: str) -> tuple[object, ...]:
    """A key to sort by. Steps with equal keys keep the order of the table."""
    if standing.reason == Reason.ALWAYS:
        return (standing.reason,)
    if standing.reason != Reason.SPARE_TIME:
        return standing.reason, standing.step.level == Level.LONG, standing.change_age
    last_pass_time = standing.last_pass.end_time if standing.last_pass else 0
    # Without records, each commit takes other steps.
    lot = hashlib.sha256(f"{commit} {standing.step.name}".encode()).digest()
    return standing.reason, standing.has_passed, last_pass_time, lot


def make_plan(standings: Iterable[Standing], budget_minutes: float, commit: str) -> Plan:
    """Takes the level always, and then each step that still fits, the most urgent first."""
    chosen = []
    put_off = []
    built: set[Build] = set()
    total = 0.0
    for standing in sorted(standings, key=lambda each: _urgency(each, commit)):
        step = standing.step
        minutes = standing.warm_minutes(built)
        if standing.reason == Reason.ALWAYS:
            obstacle = ""
        elif step.known_failure:
            obstacle = f"it is known to fail: {step.known_failure}"
        elif standing.is_guess and standing.reason == Reason.SPARE_TIME:
            continue
        elif total + minutes > budget_minutes * _PLANNED_SHARE:
            obstacle = f"its {minutes:.0f} minutes do not fit"
        else:
            obstacle = ""
        if not obstacle:
            chosen.append(standing)
            built |= step.needs
            total += minutes
        elif standing.reason != Reason.SPARE_TIME:
            put_off.append((standing, obstacle))
    return Plan(chosen, put_off, total)


def still_fits(
    standing: Standing, built: Iterable[Build], elapsed_minutes: float, budget_minutes: float
) -> bool:
    """Whether a chosen step may start. Compiling or a slow machine may have used up its time."""
    if standing.reason == Reason.ALWAYS:
        return True
    if elapsed_minutes + standing.cold_minutes(built) > budget_minutes + COMPILING_MINUTES:
        return False
    is_due = standing.reason != Reason.SPARE_TIME
    return is_due or elapsed_minutes + standing.warm_minutes(built) <= budget_minutes
