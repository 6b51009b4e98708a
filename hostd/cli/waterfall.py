"""Where the time of a call went, as bars below each other.

Each phase begins where the one before it ended, so the bars make a staircase from the upper left to
the lower right; their lengths add up to the wall time.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping

from hostd.cli.units import duration
from hostd.shared.phase_names import PHASE_NAMES

BAR_CELLS = 44
_EIGHTHS = " ▏▎▍▌▋▊▉"


def waterfall(phases_us: Mapping[str, int], wall_us: int) -> list[str]:
    """One line per phase that took any time, then the wall time."""
    present = {
        PHASE_NAMES.get(name, name): length for name, length in phases_us.items() if length > 0
    }
    if not present:
        return []
    total = max(wall_us, sum(present.values()))
    width = max(len(name) for name in (*present, "wall"))
    lines, begun = [], 0
    for name, length in present.items():
        figures = f"{duration(length):>8} {100 * length / total:5.1f} %"
        lines.append(f"{name:{width}}  {figures}  {bar(begun, length, total)}")
        begun += length
    lines.append(f"{'wall':{width}}  {duration(wall_us):>8}")
    return lines


def bar(begun: int, length: int, total: int, width: int = BAR_CELLS) -> str:
    """Draw a part of a total time at its place, in a column of ``width`` characters."""
    first, last = width * begun / total, width * (begun + length) / total
    start = min(int(first), width - 1)
    cells = last - start
    if not _has_blocks():
        return " " * start + "#" * max(1, round(cells))
    whole, eighths = int(cells), int(cells % 1 * 8)
    blocks = "█" * whole + _EIGHTHS[eighths].strip()
    return " " * start + (blocks or "▏")


def _has_blocks() -> bool:
    try:
        "█▏".encode(sys.stdout.encoding or "ascii")
    except UnicodeEncodeError:
        return False
    return True
