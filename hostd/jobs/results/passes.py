"""Makes one figure from the batches of a pass of evaluation. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

import msgspec

JUDGED_MAX: Final = 32
"""So many of a pass's first values decide whether they are running means."""
EVIDENCE_FOR_LINES: Final = 2.0
"""Bars often show a running mean, and lines seldom do. This is the logarithm of those odds."""


class Pass(msgspec.Struct):
    """The latest pass of one metric."""

    name: str
    trained: int
    """How many rows of training came before it."""
    epoch: float | None
    total: float
    """The number of its batches, or 0 if the source does not say."""
    usual_end: float
    """The last batch that the previous pass has reported, or infinity."""
    batch: float = 0
    stride: float = 0
    count: int = 0
    earlier_sum: float = 0
    latest: float = 0
    first_values: list[float] = []
    has_running_means: bool = False
    is_closed: bool = False
    """The trainer has printed its own result."""

    @property
    def is_complete(self) -> bool:
        """Whether no further batch is expected."""
        is_last = self.batch + self.stride >= self.total
        return is_last or self.batch >= self.usual_end

    def continues_with(self, batch: float, epoch: float | None) -> bool:
        """Return whether a batch is of this pass. Several processes may print out of order."""
        has_started_over = self.is_complete and batch < self.batch and batch * 2 <= self.batch
        return epoch == self.epoch and not has_started_over

    def add(self, batch: float, value: float, *, is_mean: bool, is_bar: bool) -> float:
        """Take a batch's figure or the mean so far, and return the figure of the pass."""
        if not (is_bar and self.count and batch == self.batch):
            self.earlier_sum += self.latest
            self.count += 1
        if batch > self.batch:
            self.stride = batch - self.batch
        self.batch = batch
        self.latest = value
        if self.count <= JUDGED_MAX:
            self.first_values[self.count - 1 :] = [value]
            needed = 0 if is_bar else EVIDENCE_FOR_LINES
            self.has_running_means = is_mean or _evidence_of_means(self.first_values) > needed
        return value if self.has_running_means else (self.earlier_sum + value) / self.count


def _evidence_of_means(values: Sequence[float]) -> float:
    """Return the log-likelihood ratio of running means against independent batches.

    The n-th running mean moves by an n-th of its batch's deviation, so such values settle.
    """
    sums = [0.0, *(number * value for number, value in enumerate(values, 1))]
    scatter = _scatter(values)
    implied = _scatter([later - earlier for earlier, later in pairwise(sums)])
    if len(values) < 3 or not (scatter > 0 and implied > 0):
        return 0
    widening = math.log(implied) - math.log(scatter)
    return math.lgamma(len(values) + 1) - (len(values) - 1) / 2 * widening


def _scatter(values: Sequence[float]) -> float:
    mean = sum(values) / len(values)
    return sum((each - mean) * (each - mean) for each in values)
