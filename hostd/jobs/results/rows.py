"""Places rows of named numbers on their series. Pure.

Steps that start over in each epoch are added up, and a pass of evaluation becomes one point.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from hostd.jobs.results import axes, names
from hostd.jobs.results.passes import Pass
from hostd.jobs.results.series import SeriesSet


class Layout(NamedTuple):
    """What a printed line shows beside its named numbers."""

    total: float = 0
    """The total of its steps, or 0 if it has none."""
    is_bar: bool = False
    is_headed: bool = False
    """A word of evaluation stands before its count, as in ``Test: [10/196]``."""
    means: Mapping[str, float] = {}
    """The means so far, by name."""


PLAIN = Layout()
"""The layout of a row of a file."""


class Counter(msgspec.Struct):
    """Turns a step that starts over in each epoch into one that keeps rising."""

    total: float = 0
    """The number of steps in an epoch, or 0 if the source does not say."""
    step: float = -1
    epoch: float | None = None
    offset: float = 0
    has_moved: bool = False

    def advance(self, step: float, epoch: float | None) -> float:
        """Return the position of the next point."""
        if epoch is not None and self.epoch is not None and epoch > self.epoch:
            is_length = step == self.total or not self.has_moved
            has_started_over = step < self.step or (step == self.step and is_length)
        else:  # Several processes print their lines slightly out of order.
            has_started_over = step * 2 < self.step - 1
        if has_started_over:
            self.offset += max(self.total, self.step)
        self.has_moved = self.has_moved or self.step not in (-1, step)
        self.step = step
        self.epoch = epoch
        return self.offset + step


class Training(msgspec.Struct):
    """Where the training stands."""

    rows: int = 0
    epoch: float | None = None
    step: float = 0
    total: float = 0
    position: float | None = None
    """The step with those of the earlier epochs."""


class _Row(NamedTuple):
    values: dict[str, float]
    counter: str
    axis: str
    step: float
    epoch: float | None
    layout: Layout


class Rows(msgspec.Struct):
    """Places the rows of one table, file of JSON lines or log."""

    counters: dict[str, Counter] = {}
    prefix: str = ""
    """It stands before each name if the source has several runs."""
    training: Training = msgspec.field(default_factory=Training)
    passes: dict[str, Pass] = {}

    def add(
        self,
        into: SeriesSet,
        numbers: Mapping[str, float],
        *,
        split: str = "",
        layout: Layout = PLAIN,
        label: str | None = None,
    ) -> None:
        """Add a point for each number that is no counter. ``Origin`` explains the label."""
        into.origin = into.origin.of_row(numbers, label)
        row = self._row(numbers, split, layout)
        metrics = [name for name in row.values if into.is_metric(name)]
        is_training = not all(map(names.is_evaluation, metrics))
        if metrics and row.axis == "step":
            is_other_loop = is_training and self._is_shorter_loop(row, metrics)
            if is_other_loop or (not is_training and self._is_batch(row, metrics[0])):
                suffix = f" (of {layout.total:.0f})" if is_other_loop else ""
                for name in row.values:
                    self._add_batch(into, row, name, suffix)
                return
        position = None
        for name, value in row.values.items():
            if not (names.is_evaluation(name) and self._is_known(into, row, name, value)):
                position = self._add_point(into, row, name, value)
        if is_training:
            self._note_training(row, position)
            has_both = row.axis == "step" and not self.prefix
            if has_both and position is not None and row.epoch is not None:
                axes.note_epoch(into.epoch_ends, position, row.epoch)

    def open_passes(self) -> list[Pass]:
        """Return the passes that neither training nor their result has followed."""
        latest = (each for each in self.passes.values() if each.trained == self.training.rows)
        return [each for each in latest if not each.is_closed]

    def _row(self, numbers: Mapping[str, float], split: str, layout: Layout) -> _Row:
        values = {}
        epoch = None
        for name, value in numbers.items():
            rank = names.counter_rank(name)
            if rank is None:
                values[self.prefix + names.with_split(split, name)] = value
            elif rank == names.EPOCH and epoch is None:
                epoch = value
        key = names.finest_counter(numbers)
        if key is None:
            return _Row(values, "", "entry", 0, None, layout)
        axis = "epoch" if names.counter_rank(key) == names.EPOCH else "step"
        return _Row(values, key, axis, numbers[key], epoch, layout)

    def _note_training(self, row: _Row, position: float | None) -> None:
        training = self.training
        training.rows += 1
        if row.epoch is not None:
            training.epoch = row.epoch
        if row.axis == "step":
            training.step = row.step
            training.total = row.layout.total
            training.position = position

    def _is_shorter_loop(self, row: _Row, metrics: list[str]) -> bool:
        """Return whether a row is of a validation that uses the names of the training."""
        if not row.layout.total or any(map(names.split_of, metrics)):
            return False
        usual = (self.counters[name].total for name in metrics if name in self.counters)
        return any(row.layout.total < 0.9 * total for total in usual)

    def _is_batch(self, row: _Row, name: str) -> bool:
        """Return whether the step of an evaluation counts its own batches, and not the training."""
        training = self.training
        layout = row.layout
        if any(each.name == name and each.total == layout.total for each in self.open_passes()):
            return True
        if training.position is not None and layout.total in (0, training.total):
            # The training's own count does not go back.
            is_same_epoch = row.epoch is not None and row.epoch == training.epoch
            is_inner = is_same_epoch or layout is not PLAIN or names.counts_batches(row.counter)
            is_own_bar = layout.is_headed or not layout.is_bar
            return (
                is_inner
                and is_own_bar
                and row.step * 2 <= training.step
                and row.step < training.step
            )
        if training.rows and row.epoch is not None and row.step <= 1 and not layout.is_bar:
            return True
        if layout.is_headed or layout.means:
            return True
        if names.counts_batches(row.counter):
            return bool(layout.total or training.rows)
        return bool(layout.total and training.rows) and not layout.is_bar

    def _add_batch(self, into: SeriesSet, row: _Row, given: str, suffix: str) -> None:
        name = given + suffix
        layout = row.layout
        current = known = self.passes.get(name)
        if (
            current is None
            or current.is_closed
            or current.trained != self.training.rows
            or not current.continues_with(row.step, row.epoch)
        ):
            usual_end = known.batch if known else math.inf
            current = Pass(name, self.training.rows, row.epoch, layout.total, usual_end)
        mean = layout.means.get(given.removeprefix(self.prefix))
        value = row.values[given] if mean is None else mean
        figure = current.add(row.step, value, is_mean=mean is not None, is_bar=layout.is_bar)
        if current is known:
            into.correct(name, figure)
        else:
            into.add(name, *self._place_of_pass(into, name, row.epoch), figure)
        if series := into.by_name.get(name):
            self.passes[name] = current
            series.is_partial = not current.is_complete
            is_sample = current.batch < current.total - 1 or not current.has_running_means
            series.is_estimate = is_sample and (current.count > 1 or mean is not None)

    def _place_of_pass(self, into: SeriesSet, name: str, epoch: float | None) -> tuple[str, float]:
        series = into.by_name.get(name)
        places = {"epoch": self.training.epoch if epoch is None else epoch}
        places["step"] = self.training.position
        for axis, place in places.items():
            if place is not None and (series is None or series.axis == axis):
                return axis, place
        return (series.axis, series.last[1] + 1) if series else ("entry", 1)

    def _is_known(self, into: SeriesSet, row: _Row, name: str, value: float) -> bool:
        """Let a trainer's own result end its pass. Return whether the figure has its point."""
        for each in self.open_passes():
            if names.is_same_metric(each.name, name):
                each.is_closed = True
                into.correct(each.name, value)
                ended = into.by_name[each.name]
                ended.is_partial = ended.is_estimate = False
                return each.name == name
        series = into.by_name.get(name)
        # A bar of training goes on showing the result of the last validation.
        is_midway = row.layout.is_bar and row.step < row.layout.total
        return is_midway and series is not None and series.last[2] == value

    def _add_point(self, into: SeriesSet, row: _Row, given: str, value: float) -> float:
        name = self._free_name(into, given, row.axis, row.layout.total)
        counter = self.counters.get(name) or Counter(row.layout.total)
        offset = counter.offset
        step = counter.advance(row.step if row.counter else max(counter.step, 0) + 1, row.epoch)
        into.add(name, row.axis, step, value, corrects=row.layout.is_bar)
        if series := into.by_name.get(name):
            if name not in self.counters:
                self.counters[name] = counter
                series.first_epoch = row.epoch
            if counter.offset > offset:
                series.period = counter.offset - offset
        return step

    def _free_name(self, into: SeriesSet, name: str, axis: str, total: float) -> str:
        """Keep apart what two loops report under one name."""
        series = into.by_name.get(name)
        if series is None:
            return name
        if series.axis != axis:
            return f"{name} (by {axis})"
        usual = self.counters[name].total if name in self.counters else 0
        if total and usual and not math.isclose(total, usual, rel_tol=0.1):
            return f"{name} (of {total:.0f})"
        return name
