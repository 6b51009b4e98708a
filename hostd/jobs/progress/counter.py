"""One counter of a run over time, and its pace. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from hostd.jobs.progress.counts import Kind

MARKS_MAX: Final = 64
BURST_S: Final = 0.05
"""Lines that arrive so close together have waited in a buffer, and only the last is on time."""
RANKS_APART_S: Final = 1.0
MEASURED_S_MIN: Final = 4.0
STEADY_RATIO: Final = 1.25
"""A pace is steady if it differs by less than this between the halves of the measured time."""
WARM_UP_SHARES: Final = (0.15, 0.5)
"""The first of these shares of the time is left out, or the second if the rest is not steady."""


class Mark(NamedTuple):
    """A mark says when a counter has reached a value."""

    at_s: float
    value: float


class Pace(NamedTuple):
    """The seconds for one unit. An unsteady pace is that of the faster half."""

    unit_s: float
    is_steady: bool


class Counter(msgspec.Struct, kw_only=True):
    """The counts of one kind, unit and total."""

    kind: Kind
    unit: str
    total: float
    is_exact: bool
    first: Mark
    marks: list[Mark]
    """They begin anew when the counter does, and the last one is the present value."""
    gap_s: float = BURST_S
    """Marks are thinned to this distance."""
    burst_at_s: float = 0.0
    stride: float = 0.0
    changes: int = 0
    restarts: int = 0
    longest_pause_s: float = 0.0
    """The longest time since the first count in which no counter of the run has moved."""
    is_summary: bool = False
    """The present epoch was first named in a line about its results, and so at its end."""
    is_repeated: bool = False
    """An epoch's results come in several lines over time, so the first one is not its end."""

    @property
    def last(self) -> Mark:
        """The present value."""
        return self.marks[-1]

    @property
    def is_finished(self) -> bool:
        """Whether no further count is due. A loop from 0 never prints its total."""
        if not self.total:
            return False
        ahead = self.total - self.last.value
        if self.is_exact:
            return ahead <= 0
        is_from_zero = self.first.value == 0
        return ahead <= 0 or ahead < self.stride or (is_from_zero and ahead == self.stride)

    def move_to(self, mark: Mark) -> bool:
        """Take a count, and return whether the counter has moved."""
        last = self.last
        is_slower_rank = (
            last.value / 2 < mark.value < last.value and mark.at_s - last.at_s < RANKS_APART_S
        )
        if mark.value == last.value or is_slower_rank:
            return False
        is_burst = mark.at_s - self.burst_at_s < BURST_S
        if not is_burst:
            self.burst_at_s = mark.at_s
            self.changes += 1
        if mark.value < last.value:
            self.restarts += 1
            self.marks = [mark]
            self.gap_s = BURST_S
            return True
        self.stride = mark.value - last.value
        if is_burst or (len(self.marks) > 1 and last.at_s - self.marks[-2].at_s < self.gap_s):
            self.marks.pop()
        self.marks.append(mark)
        if len(self.marks) > MARKS_MAX:
            self.marks = self.marks[::2]
            self.gap_s = (mark.at_s - self.marks[0].at_s) / len(self.marks)
        return True

    def pace(self) -> Pace | None:
        """Return None until two intervals of some seconds in total have been measured."""
        found = None
        start_s = self.marks[0].at_s
        for share in WARM_UP_SHARES:
            from_s = start_s + share * (self.last.at_s - start_s)
            marks = [each for each in self.marks if each.at_s >= from_s]
            found = _pace_of(marks if len(marks) > 2 else self.marks[-3:]) or found
            if found is not None and found.is_steady:
                break
        return found


def unit_s(first: Mark, last: Mark) -> float:
    """Return the seconds for one unit between two marks."""
    return (last.at_s - first.at_s) / (last.value - first.value)


def _pace_of(marks: Sequence[Mark]) -> Pace | None:
    first, last = marks[0], marks[-1]
    if len(marks) < 3 or last.at_s - first.at_s < MEASURED_S_MIN:
        return None
    middle = min(marks[1:-1], key=lambda each: abs(2 * each.at_s - first.at_s - last.at_s))
    fast_s, slow_s = sorted((unit_s(first, middle), unit_s(middle, last)))
    if slow_s > fast_s * STEADY_RATIO:
        return Pace(fast_s, is_steady=False)
    return Pace(unit_s(first, last), is_steady=True)
