#!/usr/bin/env python3
"""Writes the Grafana dashboards into dashboards/.

Usage: dashboards.py [--check]     --check: writes nothing, and fails if a file differs"""
import json
import pathlib
import sys
from collections.abc import Callable

from grafana_foundation_sdk.builders import dashboard
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import (
    DashboardCursorSync,
    DashboardLinkType,
    VariableOption,
    VariableRefresh,
    VariableSort,
)

import cluster
import engines
import node
import overview
import tenants_and_clients
import tiers
from panels import DATA_SOURCE

FOLDER = pathlib.Path(__file__).resolve().parent / "dashboards"
TAG = "terrace"


def choice(name: str, label: str, query: str) -> dashboard.QueryVariable:
    """A variable whose values come from a label; all are chosen at first."""
    return (dashboard.QueryVariable(name).label(label).query(query).datasource(DATA_SOURCE)
            .refresh(VariableRefresh.ON_TIME_RANGE_CHANGED).sort(VariableSort.ALPHABETICAL_ASC)
            .multi(True).include_all(True).all_value(".*")
            .current(VariableOption(selected=True, text=["All"], value=["$__all"])))


def begin(uid: str, title: str, description: str) -> dashboard.Dashboard:
    on_job = 'terrace_server_build_info{job=~"$job"}'
    links = (dashboard.DashboardLink("Terrace").type(DashboardLinkType.DASHBOARDS).tags([TAG])
             .as_dropdown(False).include_vars(True).keep_time(True))
    return (dashboard.Dashboard(title).uid(f"terrace-{uid}").description(description).tags([TAG])
            .time("now-6h", "now").refresh("30s").timezone("browser").readonly()
            .tooltip(DashboardCursorSync.CROSSHAIR).link(links)
            .with_variable(dashboard.DatasourceVariable("datasource").label("Data source")
                           .type("prometheus"))
            .with_variable(choice("job", "Job", "label_values(terrace_server_build_info, job)"))
            .with_variable(choice("node", "Node", f"label_values({on_job}, instance)")))


def make(uid: str, title: str, description: str,
         add_panels: Callable[[dashboard.Dashboard], None]) -> dashboard.Dashboard:
    board = begin(uid, title, description)
    add_panels(board)
    return board


def with_other_servers(board: dashboard.Dashboard) -> dashboard.Dashboard:
    jobs = "label_values(terrace_controller_build_info, job)"
    board.with_variable(choice("controller", "Job of the controllers", jobs))
    jobs = "label_values(terrace_vectors_calls_total, job)"
    return board.with_variable(choice("index", "Job of the index services", jobs))


def make_shares(label: str, title: str, description: str) -> dashboard.Dashboard:
    board = begin(f"{label}s", title, description)
    on_nodes = 'terrace_server_loads_total{job=~"$job", instance=~"$node"}'
    board.with_variable(choice(label, label.capitalize(), f"label_values({on_nodes}, {label})"))
    tenants_and_clients.add_panels(board, label)
    return board


def all_dashboards() -> list[dashboard.Dashboard]:
    first = make("overview", "Terrace: overview", "Does the cache help, and what limits it?",
                 overview.add_panels)
    return [
        with_other_servers(first.with_variable(choice("engines", "Job of the engines", engines.JOBS))),
        with_other_servers(make("cluster", "Terrace: cluster",
                                "Members, controllers, index services and certificates.",
                                cluster.add_panels)),
        make("node", "Terrace: nodes", "Requests, clients, puts and traffic of each node.",
             node.add_panels),
        make("tiers", "Terrace: tiers", "Size, speed and devices of the tiers.", tiers.add_panels),
        make_shares("tenant", "Terrace: tenants", "What each tenant uses, and what it gains."),
        make_shares("client", "Terrace: clients", "What each client uses, and what it gains."),
    ]


def texts() -> dict[str, str]:
    """The JSON of each dashboard, by the name of its file."""
    files = {}
    for board in all_dashboards():
        built = board.build()
        for number, panel in enumerate(built.panels or [], 1):
            panel.id_val = number
        name = f"{str(built.uid).removeprefix('terrace-')}.json"
        files[name] = json.dumps(built, cls=JSONEncoder, indent=1, sort_keys=True) + "\n"
    return files


def main(arguments: list[str]) -> int:
    if arguments not in ([], ["--check"]):
        print(__doc__, file=sys.stderr)
        return 2
    made = texts()
    there = {path.name: path.read_text() for path in FOLDER.glob("*.json")}
    differing = sorted(name for name in made.keys() | there.keys() if made.get(name) != there.get(name))
    if arguments:
        for name in differing:
            print(f"{FOLDER / name} is not what {__file__} makes; run it", file=sys.stderr)
        return 1 if differing else 0
    FOLDER.mkdir(exist_ok=True)
    for name in differing:
        if name in made:
            (FOLDER / name).write_text(made[name])
        else:
            (FOLDER / name).unlink()
        print(f"{FOLDER / name}: written")
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
