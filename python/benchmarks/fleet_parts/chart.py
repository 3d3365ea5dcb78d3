"""Plots throughput against latency as SVG: a panel for each case, and a curve for each cache."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from fleet_parts import caches

_WIDTH = 720
_PANEL_HEIGHT = 330
# The edges of the plot in its panel.
_LEFT = 70
_RIGHT = 580
_TOP = 45
_BOTTOM = 285
_LINE_HEIGHT = 18
_THROUGHPUT_LINES = 4
_PALETTE = (
    "#0072b2",
    "#56b4e9",
    "#000000",
    "#cc79a7",
    "#009e73",
    "#e69f00",
    "#d55e00",
    "#999999",
    "#882255",
    "#44aa99",
    "#332288",
    "#117733",
    "#999933",
    "#aa4499",
    "#661100",
    "#6699cc",
)
_COLORS = dict(zip(caches.NAMES, _PALETTE, strict=True))


class Point(NamedTuple):
    users: int
    latency: float  # seconds
    throughput: float


Curves = Mapping[str, Sequence[Point]]  # by cache


def chart(panels: Mapping[str, Curves]) -> str:
    height = _PANEL_HEIGHT * len(panels)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{height}"'
        ' font-family="sans-serif" font-size="12">',
        '<rect width="100%" height="100%" fill="#fff"/>',
    ]
    for number, (title, curves) in enumerate(panels.items()):
        parts.append(f'<g transform="translate(0 {number * _PANEL_HEIGHT})">')
        parts += [*_panel(title, curves), "</g>"]
    return "\n".join([*parts, "</svg>\n"])


def _text(x: float, y: float, text: str, anchor: str = "start", color: str = "#222") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{color}">{text}</text>'


def _panel(title: str, curves: Curves) -> Iterator[str]:
    """The latency has a logarithmic scale."""
    points = [point for curve in curves.values() for point in curve]
    first_decade = math.floor(math.log10(min(each.latency for each in points)))
    last_decade = math.floor(math.log10(max(each.latency for each in points))) + 1
    step = max(each.throughput for each in points) / _THROUGHPUT_LINES
    unit = 10 ** math.floor(math.log10(step))
    step = math.ceil(step / unit) * unit

    def x_of(latency: float) -> float:
        share = (math.log10(latency) - first_decade) / (last_decade - first_decade)
        return round(_LEFT + share * (_RIGHT - _LEFT))

    def y_of(throughput: float) -> float:
        return round(_BOTTOM - throughput / (step * _THROUGHPUT_LINES) * (_BOTTOM - _TOP))

    users = ", ".join(map(str, sorted({each.users for each in points})))
    heading = f"Tokens a second and GPU, simulated: {title}; {users} users for each replica"
    yield _text(_LEFT, _TOP - _LINE_HEIGHT, heading)
    yield _text(_RIGHT, _BOTTOM + 2 * _LINE_HEIGHT, "p90 of the time to first token, s", "end")
    for latency in (10**decade for decade in range(first_decade, last_decade + 1)):
        yield f'<path d="M{x_of(latency)} {_TOP}V{_BOTTOM}" stroke="#ddd"/>'
        yield _text(x_of(latency), _BOTTOM + _LINE_HEIGHT, f"{latency:g}", "middle")
    for throughput in (step * line for line in range(_THROUGHPUT_LINES + 1)):
        yield f'<path d="M{_LEFT} {y_of(throughput)}H{_RIGHT}" stroke="#ddd"/>'
        yield _text(_LEFT - _LINE_HEIGHT / 2, y_of(throughput), f"{throughput:,}", "end")
    for row, (cache, curve) in enumerate(curves.items(), 1):
        color = _COLORS[cache]
        places = [(x_of(each.latency), y_of(each.throughput)) for each in sorted(curve)]
        path = " ".join(f"{x},{y}" for x, y in places)
        yield f'<polyline points="{path}" fill="none" stroke="{color}" stroke-width="2"/>'
        yield from (f'<circle cx="{x}" cy="{y}" r="3" fill="{color}"/>' for x, y in places)
        yield _text(_RIGHT + _LINE_HEIGHT, _TOP + row * _LINE_HEIGHT, cache, color=color)
