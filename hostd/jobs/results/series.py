"""Thins series of any length to a few hundred points. Pure.

Consecutive points form buckets of equal size, and each bucket keeps its lowest and its highest
point. So a spike stays visible, and the first, last, lowest and highest values are exact.
"""

from __future__ import annotations

import math
from itertools import batched
from operator import itemgetter
from struct import Struct
from typing import Final

import msgspec

from hostd.jobs.results import names, unread
from hostd.jobs.results.axes import Mark, Times
from hostd.jobs.results.parts import Origin, other_labels, other_repetitions
from hostd.jobs.results.unread import UnreadLine

BUCKETS_MAX: Final = 200
SERIES_MAX: Final = 200
RESERVED: Final = 50
"""The last so many series are for well-known metrics, which a flood of others must not displace."""
RECENT_MIN: Final = 10
Point = tuple[int, float, float]
"""Its number in the series, its step and its value."""
_value = itemgetter(2)
_BUCKET: Final = Struct("<qddqddd")
"""The lowest point, the highest point, and the sum of the values."""


def recent_count(count: int) -> int:
    """Return how many points stand for a series' end: a tenth, or up to half of a short one."""
    return max(count // 10, min(RECENT_MIN, count // 2), 1)


class Series(msgspec.Struct):
    """One quantity over the steps of one attempt."""

    axis: str
    """What the steps count. It is empty for a single value."""
    first: Point
    last: Point
    """It is in no bucket yet, because a progress bar may still correct it."""
    packed: bytearray = msgspec.field(default_factory=bytearray)
    """The full buckets. As objects, those of a wide table would take megabytes for each task."""
    buckets: list[tuple[Point, Point]] = []
    """The buckets that follow those. They are packed when a further one begins."""
    bucket_size: int = 1
    filled: int = 0
    """How many points the buckets stand for."""
    nan_step: float | None = None
    """The first step whose value was NaN or infinite."""
    sums: list[float] = []
    """The sum of the values of each of ``buckets``."""
    first_epoch: float | None = None
    period: float = 0
    is_partial: bool = False
    is_estimate: bool = False
    repeats: int = 0
    parts: tuple[str, ...] = ()
    """``StoredCurve`` explains these six."""
    origin: Origin = Origin()
    """``SeriesSet.origin`` at the last point."""
    trained: int = 0
    """``SeriesSet.trained`` at the last point."""
    times: Times = msgspec.field(default_factory=Times)

    def add(self, step: float, value: float, *, corrects: bool = False) -> None:
        """Add a point. With ``corrects``, it replaces the last one if that has the same step."""
        number, last_step, _ = self.last
        if not (corrects and step == last_step):
            self._put_in_bucket(self.last)
            number += 1
        self.last = (number, step, value)
        if number == 0:
            self.first = self.last

    def _put_in_bucket(self, point: Point) -> None:
        if not math.isfinite(point[2]):
            return
        if self.filled % self.bucket_size:
            self.sums[-1] += point[2]
            low, high = self.buckets[-1]
            if point[2] < low[2]:
                self.buckets[-1] = (point, high)
            elif point[2] > high[2]:
                self.buckets[-1] = (low, point)
        else:
            for (low, high), total in zip(self.buckets, self.sums, strict=True):
                self.packed += _BUCKET.pack(*low, *high, total)
            if len(self.packed) == BUCKETS_MAX * _BUCKET.size:
                self._merge_pairs()
            self.sums = [point[2]]
            self.buckets = [(point, point)]
        self.filled += 1

    def _merge_pairs(self) -> None:
        merged = bytearray()
        for a, b in batched(_BUCKET.iter_unpack(self.packed), 2, strict=True):
            points = a[:3], a[3:6], b[:3], b[3:6]
            merged += _BUCKET.pack(*min(points, key=_value), *max(points, key=_value), a[6] + b[6])
        self.packed = merged
        self.bucket_size *= 2

    def recent_mean(self) -> float:
        """Return the mean of the last points, which are whole buckets."""
        wanted = recent_count(self.filled + 1)
        total = self.last[2]
        count = 1
        size = self.filled % self.bucket_size or self.bucket_size
        sums = [each[6] for each in _BUCKET.iter_unpack(self.packed)] + self.sums
        for each in reversed(sums):
            if count >= wanted:
                break
            total += each
            count += size
            size = self.bucket_size
        return total / count

    def points(self) -> list[Point]:
        """Return the finite points that are kept, in their order."""
        kept = {self.first, self.last}.union(*self.buckets)
        for each in _BUCKET.iter_unpack(self.packed):
            kept.update((each[:3], each[3:6]))
        return sorted(each for each in kept if math.isfinite(each[2]))


class SeriesSet(msgspec.Struct):
    """The series of one source, by name."""

    by_name: dict[str, Series] = {}
    room: int = SERIES_MAX
    """How many more it may begin. The sources of an attempt share one limit."""
    is_cut: bool = False
    trained: int = 0
    """How many points were of training metrics."""
    score: str = ""
    """The name that the job's ``--score`` states."""
    now_s: float = 0
    """The Unix time of the line or record that is being read, or 0 if the source has none."""
    epoch_ends: list[Mark] = []
    """Steps with their epochs, if the source reports both."""
    unread_lines: dict[str, list[UnreadLine]] = {}
    origin: Origin = Origin()
    """The fold and the label of the row that is being read."""

    def is_score(self, name: str) -> bool:
        """Return whether a name is that of the stated score."""
        return bool(self.score) and names.distance_to_score(name, self.score) is not None

    def is_surely_score(self, name: str) -> bool:
        """Return whether a name is the stated score, and no common word such as ``reward``.

        Such a word also ends other names, and heads a column in tables of single samples.
        """
        return self.is_score(name) and not (name.isalpha() and names.goal_of(name))

    def is_metric(self, name: str) -> bool:
        """Return whether a name is that of a well-known metric, or of the stated score."""
        return names.goal_of(name) is not None or self.is_score(name)

    def note_unread(self, name: str, number: str, text: str) -> None:
        """Remember a line that gave no point, if the name before its number is a metric's."""
        has_room = len(self.unread_lines) < unread.NAMES_MAX or name in self.unread_lines
        # All spellings of the score share its name here, so that it needs only one more place.
        if self.is_metric(name) and (has_room or self.is_score(name)):
            unread.remember(self.unread_lines, name if has_room else self.score, number, text)

    def add(
        self, name: str, axis: str, step: float, value: float, *, corrects: bool = False
    ) -> None:
        """Add a point to the series of a name."""
        if not (math.isfinite(step) and 0 < len(name) <= names.NAME_CHARS_MAX):
            return
        series = self.by_name.get(name)
        if series is not None:
            if series.axis != axis:
                return
            is_same_step = step == series.last[1] or (axis == "entry" and self.trained > 0)
            if is_same_step and series.trained == self.trained and not corrects:
                series.repeats += 1
            if series.origin != self.origin and not series.parts:
                series.parts = self._parts(series, step, value, corrects=corrects)
            series.add(step, value, corrects=corrects)
        elif self.room > (0 if self.is_metric(name) else RESERVED):
            self.room -= 1
            series = self.by_name[name] = Series(axis, (0, step, value), (0, step, value))
        else:
            self.is_cut = True
            return
        if names.goal_of(name) and not names.is_evaluation(name):
            self.trained += 1
        series.trained = self.trained
        series.origin = self.origin
        if self.now_s:
            series.times.note(series.last[0], step, self.now_s)
        if series.nan_step is None and not math.isfinite(value):
            series.nan_step = step

    def _parts(
        self, series: Series, step: float, value: float, *, corrects: bool
    ) -> tuple[str, ...]:
        """Return what the last and the next point of a series measure, if that differs."""
        old, new = series.origin, self.origin
        _, last_step, last_value = series.last
        is_counted = series.axis != "entry"
        if found := other_repetitions(old, new, has_advanced=is_counted and step > last_step):
            return found
        if is_counted:
            is_same_evaluation = step == last_step and not corrects
        else:
            is_same_evaluation = bool(old.label and new.label) and series.trained == self.trained
        return other_labels(old, new, (last_value, value)) if is_same_evaluation else ()

    def correct(self, name: str, value: float) -> None:
        """Replace the last value of a series."""
        series = self.by_name[name]
        self.add(name, series.axis, series.last[1], value, corrects=True)
