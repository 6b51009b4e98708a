"""Tells a run that has finished after its warning signal from one that has left at it. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hostd.jobs.progress.counters import Counters
from hostd.jobs.progress.forecast import progress_of
from hostd.model import LogLine

FURTHER_STEPS_MIN: Final = 3
"""A trainer that leaves still ends its step, and may name it again when it has saved."""


def has_finished(command: Sequence[str], output: Sequence[LogLine], warned_at_us: int) -> bool:
    """Return whether the last lines show that a run has reached its total, or else has gone on."""
    counters, changes = Counters(), dict[str, int]()
    counters.read_command(command)
    for line in output:
        if line.stream != "system":
            counters.read(line.at_us / 1e6, line.text)
        if line.at_us <= warned_at_us:
            changes = {key: each.changes for key, each in counters.by_key.items()}
    progress = progress_of(counters, counters.moved_at_s, counters.moved_at_s)
    if progress is not None and progress.fraction is not None:
        return progress.fraction == 1
    further = (each.changes - changes.get(key, 0) for key, each in counters.by_key.items())
    return max(further, default=0) >= FURTHER_STEPS_MIN
