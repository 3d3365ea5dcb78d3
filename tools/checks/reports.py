"""Reads the JUnit XML reports of test runs, and judges their skips."""

import collections
import enum
import pathlib
import re
import xml.etree.ElementTree as ET
from collections.abc import Iterable, Iterator
from typing import NamedTuple

_CTEST_REPORT = "ctest"
_MESSAGE_CHARACTERS = 600  # of a failed test; a long log may lose them in its middle
_MACHINE_LACKS = re.compile(
    r"GPU|RDMA|memlock|needs \d+ devices|loop device|mount|needs root|control groups|has no holes"
    r"|transparent huge pages"
    r"|kernel is too old|IPv6|leads to 127\.0\.0\.1|NUMA|TERRACE_TRACES|views are of shared memory"
)
# No software gives a machine this hardware, and a transport without views has none to test.
_NOT_NEEDED_FOR_A_RELEASE = re.compile(r"GPU|NUMA|views are of shared memory")


class Outcome(enum.IntEnum):
    """Of two runs of a test, the larger one counts."""

    MISSING = 0  # skipped for a reason that is not allowed
    SKIPPED = 1
    PASSED = 2
    FAILED = 3


class Result(NamedTuple):
    name: str
    outcome: Outcome
    reason: str = ""

    @property
    def is_failure(self) -> bool:
        return self.outcome in (Outcome.MISSING, Outcome.FAILED)

    @property
    def bars_a_release(self) -> bool:
        is_needed = not _NOT_NEEDED_FOR_A_RELEASE.search(self.reason)
        return self.is_failure or (self.outcome == Outcome.SKIPPED and is_needed)


def _read_report(path: pathlib.Path) -> Iterator[Result]:
    try:
        report = ET.parse(path)
    except ET.ParseError as error:
        yield Result(path.stem, Outcome.FAILED, f"cannot read {path}: {error}")
        return
    for case in report.iter("testcase"):
        name = ".".join(dict.fromkeys(filter(None, (case.get("classname"), case.get("name")))))
        skip = case.find("skipped")
        if failures := case.findall("failure") + case.findall("error"):
            said = " ".join(" ".join(each.get("message", "") for each in failures).split())
            yield Result(name, Outcome.FAILED, f"{said[:_MESSAGE_CHARACTERS]}: see {path}")
        elif skip is None:
            yield Result(name, Outcome.PASSED)
        else:
            reason = " ".join((skip.text or skip.get("message", "")).split())
            reason = re.sub(r"^\S+:\d+:? ", "", reason)  # the place in the source
            outcome = Outcome.SKIPPED if _MACHINE_LACKS.search(reason) else Outcome.MISSING
            yield Result(name, outcome, reason)


def read_folder(folder: pathlib.Path) -> Iterator[Result]:
    reports = {path.stem: list(_read_report(path)) for path in sorted(folder.glob("*.xml"))}
    # ctest knows of entries that wrote no report, and of those that failed after they wrote it.
    for entry in reports.pop(_CTEST_REPORT, []):
        own = [result.outcome for result in reports.get(entry.name, [])]
        if entry.name not in reports or (
            entry.outcome != Outcome.PASSED and Outcome.FAILED not in own
        ):
            yield entry
    for results in reports.values():
        yield from results


def excuse_etcd(result: Result) -> Result:
    """Allows a skip for etcd, which the quick tests do not install."""
    if result.outcome == Outcome.MISSING and "etcd" in result.reason:
        return result._replace(outcome=Outcome.SKIPPED)
    return result


def merged(results: Iterable[Result]) -> list[Result]:
    """One result for each test. A test that one run skipped and another one ran counts as run."""
    return list({result.name: result for result in sorted(results)}.values())


def summary(tests: list[Result]) -> Iterator[str]:
    """A line for each test that did not pass, and a last line with the counts."""
    labels = {
        Outcome.SKIPPED: "skipped",
        Outcome.MISSING: "FAILED to run",
        Outcome.FAILED: "FAILED",
    }
    for outcome, label in labels.items():
        for test in tests:
            if test.outcome == outcome:
                yield f"{label}: {test.name}: {test.reason}"
    count = collections.Counter(test.outcome for test in tests)
    failed = count[Outcome.FAILED] + count[Outcome.MISSING]
    passed = count[Outcome.PASSED]
    yield f"tests: {passed} passed, {failed} failed, {count[Outcome.SKIPPED]} skipped"
