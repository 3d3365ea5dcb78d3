"""Runs the checks of .ci/steps.toml, and records each outcome under the hash of the step's inputs.

Without a name, it runs what CI runs: tools/test and the linters, the steps that have failed, and
the suites of what has changed. The steps that passed longest ago fill the remaining minutes. The
last lines name what it had to put off."""

import argparse
import os
import signal
import sys
from collections.abc import Sequence

from dev.history import change_ages, head, last_release
from dev.source_graph import CACHE, ROOT

from checks import listing
from checks.inputs import Snapshot
from checks.plan import COMPILING_MINUTES, Standing, make_plan, standing_of
from checks.records import Records, RecordsError
from checks.runner import Runner
from checks.table import Choice, Level, Table, TableError, read_table

_BUDGET_MINUTES = 40
_INTERRUPTED = 130  # an exit code
_EXAMPLES = """examples:
  .ci/run                  what CI runs
  .ci/run --plan           print what that would be, and why
  .ci/run release          the check of a release. It resumes, and a skip fails it
  .ci/run long             the long steps that have not passed with their present inputs
  .ci/run sglang tsan      these steps, also if they have passed
  .ci/run --status         print each step's last pass

TERRACE_SEED is the seed of the steps that draw one. A step that has failed keeps its seed.
exit codes: 0 passed, 1 a step failed, 2 wrong usage or a wrong table, 130 interrupted"""


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=".ci/run",
        description=__doc__,
        epilog=_EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    add = parser.add_argument
    add("names", nargs="*", metavar="NAME", help="a step, a level or an alias of the table")
    add("--again", action="store_true", help="repeat the steps of a level that have passed")
    add(
        "--minutes",
        type=float,
        metavar="N",
        help=f"the budget of a run without names, with warm caches (default: {_BUDGET_MINUTES})."
        f" Compiling may add {COMPILING_MINUTES}",
    )
    only_print = parser.add_mutually_exclusive_group().add_argument
    only_print("--plan", action="store_true", help="print the plan of a run without names")
    only_print(
        "--status", action="store_true", help="print the last pass of all or the named steps"
    )
    add("--json", action="store_true", help="the format of --plan or --status")
    options = parser.parse_intermixed_args()
    if options.json and not (options.plan or options.status):
        parser.error("--json needs --plan or --status")
    if options.names and (options.plan or options.minutes is not None):
        parser.error("named steps have no plan and no budget; --status prints their state")
    if options.again and not options.names:
        parser.error("--again needs a level, such as release")
    if options.minutes is None:
        options.minutes = _BUDGET_MINUTES
    if not 0 < options.minutes < float("inf"):
        parser.error("--minutes must be a number above 0")
    if not (os.environ.get("TERRACE_SEED") or "0").isdecimal():
        parser.error("TERRACE_SEED must be a whole number, at least 0")
    return options


def _standings(table: Table, records: Records) -> dict[str, Standing]:
    snapshot = Snapshot(table.folders)
    ages = change_ages(last_release())
    return {
        name: standing_of(step, snapshot.hashes(step), records.of(name), ages)
        for name, step in table.steps.items()
    }


def _run_chosen(
    runner: Runner, choices: Sequence[Choice], standings: dict[str, Standing], *, again: bool
) -> None:
    for choice in choices:
        standing = standings[choice.step.name]
        if choice.resumes and standing.has_passed and not again:
            print(f"=== {choice.step.name}: has passed with the same inputs", flush=True)
        else:
            runner.run_step(standing)


def main() -> int:
    options = _parse_arguments()
    table = read_table(ROOT / ".ci/steps.toml")
    choices = table.choose(options.names)
    chosen = [choice.step for choice in choices]
    records = Records(CACHE / "checks")
    standings = _standings(table, records)
    if options.status:
        shown = [standings[step.name] for step in chosen or table.steps.values()]
        listing.print_status(shown, as_json=options.json)
        return 0
    plan = make_plan(standings.values(), options.minutes, head().name)
    if options.plan:
        listing.print_plan(plan, as_json=options.json)
        return 0

    records.make_folder()
    runner = Runner(records, table.folders)
    if options.names:
        _run_chosen(runner, choices, standings, again=options.again)
    else:
        listing.print_chosen(plan)
        runner.run_plan(plan, options.minutes)
    if set(table.of_release()) <= set(chosen):
        runner.check_release(table.of_release())
        others = [step for step in table.of_level(Level.LONG) if step not in chosen]
        if due := [step.name for step in others if standings[step.name].has_changed]:
            runner.note(f"long steps whose inputs have changed: .ci/run {' '.join(due)}")
        if failed := [step.name for step in others if standings[step.name].failure]:
            runner.note(f"long steps that have FAILED: .ci/run {' '.join(failed)}")
    return 0 if runner.finish() else 1


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(main())
    except (RecordsError, TableError) as error:
        print(f".ci/run: {error}", file=sys.stderr)
        sys.exit(2)
    except BrokenPipeError:  # the reader has seen enough
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        sys.exit(_INTERRUPTED)
    except KeyboardInterrupt:
        print(".ci/run: interrupted. The steps that have passed are recorded", file=sys.stderr)
        sys.exit(_INTERRUPTED)
