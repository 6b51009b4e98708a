"""Tells a run that has finished after its warning signal from one that has left at it. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hostd.jobs.progress.counter import Counter
from hostd.jobs.progress.counters import Counters
from hostd.jobs.progress.forecast import progress_of
from hostd.model import LogLine

LONG_LOOP_STEPS: Final = 50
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
    loops = [each for each in counters.by_key.values() if each.kind != "aside"]
    if loops and all(each.total for each in loops):
        # Only inner loops begin anew, and the end of one of those is not the end of the run.
        has_outermost = not all(each.restarts for each in loops)
        return has_outermost and all(map(_is_at_end, loops))
    progress = progress_of(counters, counters.moved_at_s, counters.moved_at_s)
    if progress is not None and progress.fraction is not None:
        return progress.fraction == 1
    further = (each.changes - changes.get(key, 0) for key, each in counters.by_key.items())
    return max(further, default=0) >= FURTHER_STEPS_MIN


def _is_at_end(loop: Counter) -> bool:
    """A loop from 0 never prints its total, and the last lines of a long one do not show its 0."""
    is_one_short = not loop.is_exact and loop.total - loop.last.value <= loop.stride
    return loop.is_finished or (is_one_short and loop.changes >= LONG_LOOP_STEPS)
