"""Draws the benchmark's chart."""

from __future__ import annotations

from collections.abc import Mapping
from xml.sax.saxutils import escape

_LEFT, _LONGEST, _BAR = 220, 330, 14


def chart(title: str, groups: Mapping[str, Mapping[str, float]]) -> str:
    """As SVG. The longest bar of each group has the same length. The values are seconds."""
    parts, top = [], 40
    for group, bars in groups.items():
        parts.append(f'<text x="10" y="{top + _BAR - 3}">{escape(group)}</text>')
        for name, value in bars.items():
            width = round(_LONGEST * value / max(bars.values()))
            color = "#1f6fb2" if name == "Terrace" else "#9aa3ab"
            label = f"{value:.2f} s, {escape(name)}"
            parts += [
                f'<rect x="{_LEFT}" y="{top}" width="{width}" height="{_BAR - 2}" fill="{color}"/>',
                f'<text x="{_LEFT + width + 6}" y="{top + _BAR - 3}">{label}</text>',
            ]
            top += _BAR
        top += 10
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="780" height="{top}"'
        ' font-family="sans-serif" font-size="12" fill="#222">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        f'<text x="10" y="22" font-weight="bold" font-size="13">{escape(title)}</text>',
    ]
    return "\n".join([*head, *parts, "</svg>\n"])
