#!/usr/bin/env python3
"""Draws a dashboard without Grafana: matplotlib shows what Prometheus answers to its queries.

Usage: draw.py PROMETHEUS_URL DASHBOARD.json PICTURE.svg [SECONDS]     the last 300 by default"""
import json
import pathlib
import sys
import time
import urllib.parse
import urllib.request
from typing import Any

from matplotlib import rc_context
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.patches import Rectangle

LOOKS = {"svg.fonttype": "none", "svg.hashsalt": "terrace", "font.size": 7,
         "font.family": "sans-serif", "axes.spines.top": False, "axes.spines.right": False,
         "axes.titlesize": 8, "axes.titlelocation": "left"}
POINTS = 40
COLORS = {"green": "#56a64b", "orange": "#e0752d", "red": "#c4162a", "blue": "#3274d9"}
PREFIXES = [(1e9, "G"), (1e6, "M"), (1e3, "k"), (1, ""), (1e-3, "m"), (1e-6, "µ")]
SUFFIXES = {"s": "s", "binBps": "B/s", "bytes": "B", "cps": "/s", "reqps": "/s"}
COUNTS = ("cps", "reqps", "short", "none")  # without prefixes below one
Panel = dict[str, Any]


def text_of(value: float, unit: str) -> str:
    """As Grafana shows a value of this unit, roughly."""
    if unit == "percentunit":
        return f"{value * 100:.3g} %"
    suffix = SUFFIXES.get(unit, unit.partition("suffix:")[2])
    if abs(value) < 1 and (unit in COUNTS or unit.startswith("suffix:") or value == 0):
        return f"{value:.3g} {suffix}".strip()
    scale, prefix = next((step for step in PREFIXES if abs(value) >= step[0]), PREFIXES[-1])
    return f"{value / scale:.3g} {prefix}{suffix}".strip()


class Answers:
    """What Prometheus says about the last `seconds`."""

    def __init__(self, url: str, seconds: int) -> None:
        self.url = url
        self.seconds = seconds
        self.end = time.time()

    def series(self, target: dict[str, str]) -> dict[str, list[tuple[float, float]]]:
        """Seconds since the beginning and values, by the text of the legend."""
        expression = target["expr"].replace("$__range", f"{self.seconds}s")
        expression = expression.replace("$__rate_interval", "20s").replace("$__interval", "2s")
        for variable in ("job", "node", "engines", "controller", "tenant", "client"):
            expression = expression.replace(f"${variable}", ".*")
        begin = self.end - self.seconds
        asked = {"query": expression, "start": begin, "end": self.end, "step": self.seconds / POINTS}
        url = f"{self.url}/api/v1/query_range?{urllib.parse.urlencode(asked)}"
        with urllib.request.urlopen(url, timeout=30) as answer:
            found = json.load(answer)["data"]["result"]
        lines = {}
        for line in found:
            legend = target.get("legendFormat", "")
            for name, value in line["metric"].items():
                legend = legend.replace(f"{{{{{name}}}}}", value)
            lines[legend] = [(at - begin, float(value)) for at, value in line["values"]]
        return lines


def color_of(panel: Panel, value: float) -> str:
    steps = panel["fieldConfig"]["defaults"]["thresholds"]["steps"]
    reached = [step for step in steps if step["value"] is None or value >= step["value"]]
    return COLORS[reached[-1]["color"]]


def draw_number(axes: Axes, panel: Panel, answers: Answers) -> None:
    lines = list(answers.series(panel["targets"][0]).values())
    axes.axis("off")
    unit = panel["fieldConfig"]["defaults"]["unit"]
    text, color = panel["fieldConfig"]["defaults"]["noValue"], COLORS["blue"]
    if lines:
        value = lines[0][-1][1]
        text, color = text_of(value, unit), color_of(panel, value)
    axes.add_patch(Rectangle((0, 0), 1, 1, color=color, transform=axes.transAxes))
    axes.text(0.5, 0.42, text, color="white", size=13 if lines else 7, weight="bold", ha="center",
              va="center", transform=axes.transAxes)


def draw_lines(axes: Axes, panel: Panel, answers: Answers) -> None:
    unit = panel["fieldConfig"]["defaults"]["unit"]
    stacked = "stacking" in panel["fieldConfig"]["defaults"].get("custom", {})
    drawn = {}
    for target in panel["targets"]:
        drawn |= answers.series(target)
    times = sorted({at for line in drawn.values() for at, _ in line})
    if stacked and drawn:
        values = [[dict(line).get(at, 0) for at in times] for line in drawn.values()]
        axes.stackplot(times, values, labels=list(drawn), alpha=0.7)
    else:
        for name, line in drawn.items():
            axes.plot(*zip(*line, strict=True), label=name, linewidth=1)
    axes.yaxis.set_major_formatter(lambda value, _: text_of(value, unit))
    axes.xaxis.set_major_formatter(lambda at, _: f"{at:.0f} s")
    axes.set_xlim(0, answers.seconds)
    axes.set_ylim(bottom=0)
    if drawn:
        axes.legend(loc="upper left", frameon=False, fontsize=6, ncols=2)
    else:
        axes.text(0.5, 0.5, panel["fieldConfig"]["defaults"]["noValue"], transform=axes.transAxes,
                  ha="center", color="grey")


def draw(board: dict[str, Any], answers: Answers, picture: pathlib.Path) -> None:
    panels = board["panels"]
    height = max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in panels) + 0.5
    figure = Figure(figsize=(9, height * 0.23))
    for panel in panels:
        at = panel["gridPos"]
        if panel["type"] == "row":
            figure.text(0.01, 1 - (at["y"] + 0.8) / height, panel["title"], size=10, weight="bold")
            continue
        # Scales stand left of the lines.
        left, right = (0.01, 0.01) if panel["type"] == "stat" else (0.065, 0.02)
        axes = figure.add_axes((at["x"] / 24 + left, 1 - (at["y"] + at["h"] - 0.9) / height,
                                at["w"] / 24 - left - right, (at["h"] - 2.2) / height))
        (draw_number if panel["type"] == "stat" else draw_lines)(axes, panel, answers)
        axes.set_title(panel["title"])
    figure.savefig(picture, metadata={"Date": None})


def main(arguments: list[str]) -> int:
    if len(arguments) not in (3, 4):
        print(__doc__, file=sys.stderr)
        return 2
    board = json.loads(pathlib.Path(arguments[1]).read_text())
    answers = Answers(arguments[0], int(arguments[3]) if len(arguments) == 4 else 300)
    with rc_context(LOOKS):
        draw(board, answers, pathlib.Path(arguments[2]))
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
