"""Draws the chart of docs/benchmarks.md from that page's first table."""

from __future__ import annotations

import html
import math
import re
from pathlib import Path
from typing import NamedTuple

from tests.browser import open_browser

PAGE = Path(__file__).resolve().parent.parent / "docs/benchmarks.md"
RATIO = re.compile(r"([\d.]+) \N{MULTIPLICATION SIGN} the (time|rate) of (.+)")
WIDTH, ROW_HEIGHT, TOP = 820, 44, 40
EQUAL_X, DOUBLING_WIDTH = 620, 60
"""Bars begin where both tools are equally fast, and their scale is logarithmic."""


class Bar(NamedTuple):
    """One row of the table, with hostd's time as a multiple of the other tool's."""

    what: str
    tool: str
    multiple: float


def bars_of(page: str) -> list[Bar]:
    """Return the rows of the page's first table. A rate is converted to a time."""
    table = page.partition("|---|\n")[2].partition("\n\n")[0]
    bars = []
    for line in table.splitlines():
        what, _, compared, *_ = re.sub(r"[*`]", "", line).strip("| ").split("|")
        if (found := RATIO.search(compared)) is None:
            raise SystemExit(f"this row of {PAGE.name} has no ratio of times or rates: {what}")
        ratio = float(found[1])
        bars.append(Bar(what.strip(), found[3].strip(), ratio if found[2] == "time" else 1 / ratio))
    return sorted(bars, key=lambda bar: bar.multiple)


def text(x: float, y: float, words: str, anchor: str = "start", colour: str = "#1c2128") -> str:
    """Return one label as SVG."""
    place = f'x="{x}" y="{y}" text-anchor="{anchor}"'
    return f'<text {place} fill="{colour}">{html.escape(words)}</text>'


def chart_of(bars: list[Bar]) -> str:
    """Return the chart as SVG."""
    height = TOP + ROW_HEIGHT * len(bars)
    parts = [
        f'<svg width="{WIDTH}" height="{height + 8}" font-family="sans-serif" font-size="14">',
        text(EQUAL_X - 10, 24, "hostd takes less time", "end"),
        text(EQUAL_X + 10, 24, "hostd takes more time"),
    ]
    for number, bar in enumerate(bars):
        y, length = TOP + number * ROW_HEIGHT, math.log2(bar.multiple) * DOUBLING_WIDTH
        colour, anchor, gap = ("#2b6cb0", "end", -6) if length < 0 else ("#c05621", "start", 6)
        label = f"{round(bar.multiple, 2):g} \N{MULTIPLICATION SIGN}"
        parts += [
            text(12, y + 16, bar.what),
            text(12, y + 33, f"compared with {bar.tool}", colour="#57606a"),
            f'<path d="M{EQUAL_X} {y + 20}h{length}" stroke="{colour}" stroke-width="22"/>',
            text(EQUAL_X + length + gap, y + 25, label, anchor),
        ]
    return "".join([*parts, f'<path d="M{EQUAL_X} 10V{height}" stroke="#1c2128"/></svg>'])


def main() -> None:
    """Write the picture beside the page."""
    with open_browser() as browser:
        tab = browser.new_page(device_scale_factor=2)
        tab.set_content(chart_of(bars_of(PAGE.read_text())))
        tab.locator("svg").screenshot(path=PAGE.with_suffix(".png"))


if __name__ == "__main__":
    main()
