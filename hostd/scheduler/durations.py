"""How long work is expected to run, learned from what has ended. An estimate never kills. Pure."""

from __future__ import annotations

import math
from collections import OrderedDict, deque
from collections.abc import Sequence
from typing import Final

from hostd.scheduler.ledger import Allocation

SAMPLES_MAX: Final = 20
PERCENTILE: Final = 0.8
OVERDUE_FACTOR: Final = 10
KEYS_MAX: Final = 10_000


class Durations:
    """The latest durations of each kind of work; see ``AllocationRequest.likeness``."""

    def __init__(self) -> None:
        self._samples: OrderedDict[str, deque[int]] = OrderedDict()
        self._estimates: dict[str, int] = {}

    def learn(self, likeness: Sequence[str], duration_us: int) -> None:
        """Work has run to its own end."""
        for key in likeness:
            samples = self._samples.pop(key, None) or deque(maxlen=SAMPLES_MAX)
            samples.append(duration_us)
            self._samples[key] = samples
            self._estimates[key] = sorted(samples)[int(PERCENTILE * len(samples))]
        while len(self._samples) > KEYS_MAX:
            del self._estimates[self._samples.popitem(last=False)[0]]

    def estimate_us(self, likeness: Sequence[str], limit_us: float) -> float:
        """By the closest likeness that has been seen, and never above the limit."""
        for key in likeness:
            if key in self._estimates:
                return min(self._estimates[key], limit_us)
        return limit_us

    def knows(self, likeness: Sequence[str]) -> bool:
        """Whether such work has been seen."""
        return any(key in self._estimates for key in likeness)

    def copy(self) -> Durations:
        """The present estimates, which later ends do not change."""
        other = Durations()
        other._estimates = dict(self._estimates)
        return other

    def expected_end_us(self, allocation: Allocation, now_us: int) -> float:
        """On the wall clock. Work that has outlived its estimate is given as long again."""
        limit_us = allocation.held.ends_by_us or math.inf
        if not allocation.likeness:
            return limit_us
        end_us = allocation.started_at_us + self.estimate_us(allocation.likeness, math.inf)
        return min(end_us if end_us > now_us else 2 * now_us - allocation.started_at_us, limit_us)

    def is_overdue(self, allocation: Allocation, now_us: int) -> bool:
        """Whether work has run so much longer than its estimate that this was plainly wrong."""
        estimate_us = self.estimate_us(allocation.likeness, math.inf)
        return allocation.started_at_us + OVERDUE_FACTOR * estimate_us <= now_us
