"""Sets drawn as an UpSet diagram (Lex et al., 2014): a column for each combination, exact for any
number of sets.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from html import escape
from typing import Any

from hostd.cli.units import size

PARTS_MAX = 40
"""Columns; the smallest are left out and said to be."""
_STEP, _ROW, _BARS, _TOP = 56, 26, 180, 48
_CHARACTER = 7.2
"""Width of one, at the size of the names."""


def draw(names: Sequence[str], parts: Sequence[Mapping[str, Any]]) -> str:
    """The diagram as SVG; the parts come with the largest first."""
    shown = parts[:PARTS_MAX]
    largest = max((part["size_bytes"] for part in shown), default=0) or 1
    left = 30 + max(len(name) for name in names) * _CHARACTER + 80
    width = left + _STEP * max(len(shown), 5) + 20
    floor = _TOP + _BARS
    height = floor + 20 + _ROW * len(names) + 24
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width:.0f}" height="{height}"'
        ' font-family="system-ui, sans-serif" font-size="12">',
        f'<rect width="{width:.0f}" height="{height}" fill="#fff"/>',
        f'<text x="{left:.0f}" y="20" fill="#555">contents that are in exactly these images</text>',
    ]
    for row, name in enumerate(names):
        y = floor + 20 + _ROW * row
        own = sum(part["size_bytes"] for part in parts if row in part["images"])
        if row % 2 == 0:
            lines.append(
                f'<rect x="10" y="{y}" width="{width - 20:.0f}" height="{_ROW}" fill="#f2f4f7"/>'
            )
        lines.append(
            f'<text x="{left - 20:.0f}" y="{y + 17}" text-anchor="end">{escape(name)}'
            f' <tspan fill="#777">{size(own)}</tspan></text>'
        )
    for column, part in enumerate(shown):
        lines += _column(left + _STEP * column + _STEP / 2, floor, part, largest, len(names))
    if len(parts) > len(shown):
        lines.append(
            f'<text x="{left:.0f}" y="{height - 8}" fill="#555">and {len(parts) - len(shown)}'
            " smaller combinations</text>"
        )
    return "\n".join([*lines, "</svg>", ""])


def _column(x: float, floor: int, part: Mapping[str, Any], largest: int, rows: int) -> list[str]:
    tall = max(1.0, _BARS * part["size_bytes"] / largest)
    title = f"{part['files']:,} files, {size(part['size_bytes'])}"
    lines = [
        f'<rect x="{x - 10:.1f}" y="{floor - tall:.1f}" width="20" height="{tall:.1f}"'
        f' fill="#2f6fde"><title>{title}</title></rect>',
        f'<text x="{x:.1f}" y="{floor - tall - 4:.1f}" text-anchor="middle" font-size="10">'
        f"{size(part['size_bytes'])}</text>",
    ]
    centres = [floor + 20 + _ROW * row + _ROW / 2 for row in range(rows)]
    held = [centres[row] for row in part["images"]]
    lines.append(
        f'<line x1="{x:.1f}" x2="{x:.1f}" y1="{held[0]}" y2="{held[-1]}" stroke="#333"'
        ' stroke-width="2"/>'
    )
    for row, y in enumerate(centres):
        colour = "#333" if row in part["images"] else "#d5d9e0"
        lines.append(f'<circle cx="{x:.1f}" cy="{y}" r="6" fill="{colour}"/>')
    return lines
