"""Draws the benchmark's chart."""

from __future__ import annotations

from collections.abc import Mapping
from xml.sax.saxutils import escape

_COLUMNS, _COLUMN_WIDTH, _LONGEST, _BAR = 2, 390, 230, 14
_COLORS = {"Terrace": "#1f6fb2", "offloading": "#d98b2b", "unlimited": "#cfd5da"}
_TITLE = "Mean time to first token, with a simulated GPU. Each group has its own scale"


def chart(groups: Mapping[str, Mapping[str, float]]) -> str:
    """As SVG. The values are seconds."""
    parts, bottom = [], 0
    height = _BAR * (max(map(len, groups.values())) + 2)
    for number, (group, bars) in enumerate(groups.items()):
        row, column = divmod(number, _COLUMNS)
        x, top = 10 + column * _COLUMN_WIDTH, 52 + row * height
        parts.append(f'<text x="{x}" y="{top - 5}" font-weight="bold">{escape(group)}</text>')
        for name, value in bars.items():
            width = round(_LONGEST * value / max(bars.values()))
            color = _COLORS.get(name, "#7d868e")
            label = f"{value:.2f} s, {escape(name)}"
            parts += [
                f'<rect x="{x}" y="{top}" width="{width}" height="{_BAR - 2}" fill="{color}"/>',
                f'<text x="{x + width + 6}" y="{top + _BAR - 3}">{label}</text>',
            ]
            top += _BAR
        bottom = top + 8
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="780" height="{bottom}"'
        ' font-family="sans-serif" font-size="12" fill="#222">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="10" y="22" font-weight="bold" font-size="13">{_TITLE}</text>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])
