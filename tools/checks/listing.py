"""Prints the state of the steps and the plan of a run, as tables or as JSON."""

import datetime
import json
from collections.abc import Iterable, Sequence

from checks.plan import Plan, Reason, Standing

_REASONS = {
    Reason.ALWAYS: "it always runs",
    Reason.FAILED: "it has failed",
    Reason.CHANGED: "its subject has changed",
    Reason.SPARE_TIME: "there is time",
}


def _print_columns(rows: Sequence[Sequence[str]]) -> None:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  ".join(map(str.ljust, row, widths)).rstrip())


def _state(standing: Standing) -> str:
    if standing.has_passed:
        return "passed"
    if standing.failure:
        return "failed"
    return "inputs changed" if standing.last_pass else "never passed"


def _time(seconds_since_1970: float) -> str:
    moment = datetime.datetime.fromtimestamp(seconds_since_1970).astimezone()
    return moment.isoformat(timespec="seconds")


def _fields(standing: Standing) -> dict[str, object]:
    step = standing.step
    last = standing.last_pass
    return {
        "name": step.name,
        "level": step.level.name.lower(),
        "command": step.command,
        "minutes": step.minutes,
        "estimated": step.estimated,
        "state": _state(standing),
        "last_pass": last
        and {"time": _time(last.end_time), "commit": last.commit, "seconds": round(last.seconds)},
    }


def print_status(standings: Iterable[Standing], *, as_json: bool) -> None:
    if as_json:
        print(json.dumps({"steps": list(map(_fields, standings))}, indent=2))
        return
    rows = [["step", "level", "minutes", "state", "last pass", "commit", "took"]]
    for standing in standings:
        step = standing.step
        minutes = f"{'~' if step.estimated else ''}{step.minutes:g}"
        row = [step.name, step.level.name.lower(), minutes, _state(standing)]
        if last := standing.last_pass:
            row += [_time(last.end_time), last.commit, f"{last.seconds / 60:.1f} min"]
        else:
            row += ["", "", ""]
        rows.append(row)
    _print_columns(rows)


def print_chosen(plan: Plan) -> None:
    print(f"=== plan: {plan.minutes:.0f} minutes with warm caches")
    _print_columns([[each.step.name, _REASONS[each.reason]] for each in plan.chosen])


def print_plan(plan: Plan, *, as_json: bool) -> None:
    if as_json:
        chosen = [_fields(each) | {"reason": each.reason.name.lower()} for each in plan.chosen]
        put_off = [_fields(each) | {"obstacle": obstacle} for each, obstacle in plan.put_off]
        fields = {"minutes": round(plan.minutes, 1), "chosen": chosen, "put_off": put_off}
        print(json.dumps(fields, indent=2))
        return
    print_chosen(plan)
    if plan.put_off:
        print("=== put off")
        _print_columns([[each.step.name, obstacle] for each, obstacle in plan.put_off])
