"""The generated parts of the manual. In a page, each stands between <!-- generated: NAME --> and
<!-- end -->."""

import pathlib
import re

from manual import metrics, python_api, results, study_tables
from manual.pages import GENERATED, Pages, escaped, table
from manual.programs import Option, Programs

_NODE_GROUPS = {
    "terrace_server_": "Requests and sessions",
    "terrace_storage_shared_": "Shared tier",
    "terrace_storage_": "Storage",
    "terrace_transport_": "Transports",
    "": "Metrics server",
}


def _default(option: Option) -> str:
    text = option.default
    if option.name.endswith("_bytes") and text.isdecimal() and int(text):
        for unit, size in (("GiB", 1 << 30), ("MiB", 1 << 20)):
            if int(text) % size == 0:
                return f"`{int(text) // size}{unit}`"
    return f"`{text}`" if text else "empty"


def _options(options: list[Option]) -> str:
    rows = [(f"`{each.name}`", _default(each), escaped(each.meaning)) for each in options]
    return table(("Option", "Default", "Meaning"), rows)


def _commands(programs: Programs) -> str:
    parts = []
    for name, command in programs.commands.items():
        text = re.sub(
            r"(?m)^  -h,--help .*\n|^Exit codes: 0 done, 1 the answer.*", "", command.help
        )
        text = re.sub(r"(?m)^Options:\n(?!  )| +$", "", text)
        text = re.sub(r"\n{3,}", "\n\n", text).strip()
        level = "##" if name.endswith("terrace") else "###"
        summary = escaped(command.summary.removeprefix("terrace - "))
        parts += [f"{level} {name}", f"{summary[0].upper()}{summary[1:]}.", f"```text\n{text}\n```"]
    return "\n\n".join(parts) + "\n"


def _metrics(of: metrics.Metrics) -> str:
    rows = [
        (f"`{name}`", each.kind, ", ".join(f"`{x}`" for x in each.labels), escaped(each.meaning))
        for name, each in of.items()
    ]
    return table(("Metric", "Type", "Labels", "Meaning"), rows)


def _node_metrics(of: metrics.Metrics) -> str:
    groups: dict[str, metrics.Metrics] = {title: {} for title in _NODE_GROUPS.values()}
    for name, metric in of.items():
        groups[next(t for begin, t in _NODE_GROUPS.items() if name.startswith(begin))][name] = (
            metric
        )
    return "\n".join(f"### {title}\n\n{_metrics(group)}" for title, group in groups.items())


def part(name: str, programs: Programs) -> str | None:
    """None: this build lacks the feature."""
    match name.split():
        case ["options", server]:
            return _options(programs.options[server])
        case ["commands"]:
            return _commands(programs)
        case ["metrics", group]:
            found = metrics.collect(programs.folder)[group]
            return (
                None if found is None else (_node_metrics if group == "node" else _metrics)(found)
            )
        case ["python"]:
            return python_api.reference()
        case ["results", title]:
            return (results.PARTS | study_tables.PARTS)[title]()
    raise ValueError(f"nothing generates the part {name}")


def changes(pages: Pages, programs: Programs) -> dict[pathlib.Path, str]:
    """The files that are stale, with their new text."""

    def fresh(found: re.Match[str]) -> str:
        text = part(found[2], programs)
        return found[0] if text is None else f"{found[1]}\n{text}\n{found[3]}"

    charts = results.charts()
    old = {**pages, **{path: path.read_text() if path.exists() else "" for path in charts}}
    new = {path: GENERATED.sub(fresh, text) for path, text in pages.items()} | charts
    return {path: text for path, text in new.items() if text != old[path]}
