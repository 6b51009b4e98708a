"""Relates the steps of a curve to epochs and to time, so that a chart can choose its axis. Pure.

A reader keeps a few *marks*, each a step with its epoch or its time. What lies between two marks is
interpolated.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

import msgspec

MARKS_MAX: Final = 64
Mark = tuple[float, float]


class Times(msgspec.Struct):
    """When the points of one series were reported."""

    marks: list[Mark] = []
    """Steps with their Unix times. The last mark follows the latest point."""
    stride: int = 1

    def note(self, number: int, step: float, at_s: float) -> None:
        """Take the time of the point with this number in its series."""
        marks = self.marks
        if marks and step < marks[-1][0]:
            return
        if marks and (step == marks[-1][0] or (number - 1) % self.stride):
            marks[-1] = (step, at_s)
            return
        marks.append((step, at_s))
        if len(marks) > MARKS_MAX:
            self.marks = _halved(marks)
            self.stride *= 2


def note_epoch(marks: list[Mark], step: float, epoch: float) -> None:
    """Keep the last step of each epoch, so that epoch 3 lies where the third epoch ends."""
    if not (math.isfinite(step) and math.isfinite(epoch)):
        return
    if not marks:
        if float(epoch).is_integer():
            marks.append((min(step, 0) if epoch <= 1 else step, epoch - 1))
        marks.append((step, epoch))
    elif step >= marks[-1][0] and epoch == marks[-1][1]:
        marks[-1] = (step, epoch)
    elif step >= marks[-1][0] and epoch > marks[-1][1]:
        marks.append((step, epoch))
        if len(marks) > MARKS_MAX:
            marks[:] = _halved(marks)


def _halved(marks: list[Mark]) -> list[Mark]:
    return marks[:-1:2] + marks[-1:]


def translated(places: Sequence[float], marks: Sequence[Mark]) -> list[float] | None:
    """Return the places on the marks' other axis, or None if the marks do not cover them."""
    if not marks or not places:
        return None
    known = [place for place, _ in marks]
    slack = (known[-1] - known[0]) / 4  # An evaluation follows the last step that was reported.
    if min(places) < known[0] - slack or max(places) > known[-1] + slack:
        return None
    found = []
    for place in places:
        after = bisect_right(known, place)
        left, low = marks[max(after - 1, 0)]
        right, high = marks[min(after, len(marks) - 1)]
        found.append(low + (high - low) * (place - left) / (right - left) if right > left else low)
    return found
