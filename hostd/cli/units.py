"""Figures as people read them: GiB, milliseconds, ages; and text that cannot move the cursor."""

from __future__ import annotations

import time

from hostd.sdk.units import size as size
from hostd.shared.terminal_text import plain as plain
from hostd.shared.units import spell_duration, spell_microseconds

duration = spell_microseconds


def age(since_us: int | None) -> str:
    """How long ago this was, in whole seconds."""
    if not since_us:
        return "-"
    seconds = max(0, time.time_ns() // 1000 - since_us) // 1_000_000
    return spell_duration(seconds)


def moment(at_us: int) -> str:
    """A point in time in the local zone, with milliseconds."""
    second = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(at_us // 1_000_000))
    return f"{second}.{at_us // 1000 % 1000:03}"
