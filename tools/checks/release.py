"""Decides whether the recorded passes suffice for a release."""

from collections.abc import Mapping
from typing import NamedTuple

from checks import reports
from checks.records import Outcome, Records


class Audit(NamedTuple):
    results: list[reports.Result]  # of all passes
    faults: dict[str, str]  # by step: why it bars the release


def _results_of_pass(records: Records, step: str, inputs: str) -> list[reports.Result] | None:
    for record in records.of(step):
        if record.inputs == inputs and record.outcome == Outcome.PASSED:
            results = records.results_of(step, inputs)
            if results is None:
                records.discard(step, inputs)
            return results
    return None


def audit(records: Records, inputs_of: Mapping[str, str]) -> Audit:
    """inputs_of: for each step of the release, the hash of its present inputs. A step needs a pass
    with these, and another step must have run each test that it skipped. Discards a pass that does
    not suffice, so that the next run repeats the step."""
    passes = {}
    faults = {}
    for step, inputs in inputs_of.items():
        results = _results_of_pass(records, step, inputs)
        if results is None:
            faults[step] = "a release needs its pass with the present inputs"
        else:
            passes[step] = results
    tests = reports.merged(result for results in passes.values() for result in results)
    if faults:  # a step without a pass may be the one that runs the skipped tests
        return Audit(tests, faults)
    barring = {test.name for test in tests if test.bars_a_release}
    for step, results in passes.items():
        if skipped := [test for test in results if test.name in barring]:
            records.discard(step, inputs_of[step])
            faults[step] = (
                f"it skipped {len(skipped)} tests: {skipped[0].name}: {skipped[0].reason}"
            )
    return Audit(tests, faults)
