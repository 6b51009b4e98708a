"""Thins series of any length to a few hundred points. Pure.

Consecutive points form buckets of equal size, and each bucket keeps its lowest and its highest
point. So a spike stays visible, and the first, last, lowest and highest values are exact.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from operator import itemgetter
from typing import Final

import msgspec

from hostd.jobs.results import names

BUCKETS_MAX: Final = 200
SERIES_MAX: Final = 200
RESERVED: Final = 50
"""The last so many series are for well-known metrics, which a flood of others must not displace."""
Point = tuple[int, float, float]
"""Its number in the series, its step and its value."""
_value = itemgetter(2)


class Series(msgspec.Struct):
    """One quantity over the steps of one attempt."""

    axis: str
    """What the steps count. It is empty for a single value."""
    first: Point
    last: Point
    """It is in no bucket yet, because a progress bar may still correct it."""
    buckets: list[tuple[Point, Point]] = []
    bucket_size: int = 1
    filled: int = 0
    """How many points the buckets stand for."""
    nan_step: float | None = None
    """The first step whose value was NaN or infinite."""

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
            low, high = self.buckets[-1]
            if point[2] < low[2]:
                self.buckets[-1] = (point, high)
            elif point[2] > high[2]:
                self.buckets[-1] = (low, point)
        else:
            if len(self.buckets) == BUCKETS_MAX:
                pairs = zip(self.buckets[::2], self.buckets[1::2], strict=True)
                self.buckets = [(min(a + b, key=_value), max(a + b, key=_value)) for a, b in pairs]
                self.bucket_size *= 2
            self.buckets.append((point, point))
        self.filled += 1

    def points(self) -> list[Point]:
        """Return the finite points that are kept, in their order."""
        kept = {self.first, self.last}.union(*self.buckets)
        return sorted(each for each in kept if math.isfinite(each[2]))


class SeriesSet(msgspec.Struct):
    """The series of one source, by name."""

    by_name: dict[str, Series] = {}
    room: int = SERIES_MAX
    """How many more it may begin. The sources of an attempt share one limit."""
    is_cut: bool = False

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
            series.add(step, value, corrects=corrects)
        elif self.room > (0 if names.goal_of(name) else RESERVED):
            self.room -= 1
            series = self.by_name[name] = Series(axis, (0, step, value), (0, step, value))
        else:
            self.is_cut = True
            return
        if series.nan_step is None and not math.isfinite(value):
            series.nan_step = step


class Counter(msgspec.Struct):
    """Turns a step that starts over in each epoch into one that keeps rising."""

    total: float = 0
    """The number of steps in an epoch, or 0 if the source does not say."""
    step: float = -1
    epoch: float | None = None
    offset: float = 0

    def advance(self, step: float, epoch: float | None) -> float:
        """Return the position of the next point."""
        is_new_epoch = epoch is not None and self.epoch is not None and epoch > self.epoch
        if is_new_epoch:
            has_started_over = step < self.step or step == self.step == self.total
        else:  # Several processes print their lines slightly out of order.
            has_started_over = step * 2 < self.step - 1
        if has_started_over:
            self.offset += max(self.total, self.step)
        self.step = step
        self.epoch = epoch
        return self.offset + step


class Rows(msgspec.Struct):
    """Places rows of named numbers, as a table, a JSON line or a printed line has them."""

    counters: dict[str, Counter] = {}

    def add(
        self,
        into: SeriesSet,
        row: Mapping[str, float],
        *,
        split: str = "",
        total: float = 0,
        corrects: bool = False,
    ) -> None:
        """Add a point for each number that is no counter."""
        key = names.finest_counter(row)
        epoch = next((row[e] for e in row if names.counter_rank(e) == names.EPOCH), None)
        axis = "entry"
        if key is not None:
            axis = "epoch" if names.counter_rank(key) == names.EPOCH else "step"
        for given, value in row.items():
            if names.counter_rank(given) is not None:
                continue
            name = self._free_name(into, names.with_split(split, given), axis, total)
            counter = self.counters.get(name) or Counter(total)
            step = counter.advance(max(counter.step, 0) + 1 if key is None else row[key], epoch)
            into.add(name, axis, step, value, corrects=corrects)
            if name in into.by_name:
                self.counters[name] = counter

    def _free_name(self, into: SeriesSet, name: str, axis: str, total: float) -> str:
        """Keep apart what two loops report under one name, such as an unmarked validation."""
        series = into.by_name.get(name)
        if series is None:
            return name
        if series.axis != axis:
            return f"{name} (by {axis})"
        usual = self.counters[name].total
        if total and usual and not math.isclose(total, usual, rel_tol=0.1):
            return f"{name} (of {total:.0f})"
        return name
