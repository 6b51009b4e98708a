"""Time, as something that is handed in: real in the daemon, virtual in tests."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import Protocol

TIME_SCALE_VARIABLE = "HOSTD_TEST_TIME_SCALE"


def scaled(seconds: float) -> float:
    """A pause or grace period that tests sit out, times the factor in ``HOSTD_TEST_TIME_SCALE``.

    Not for a limit after which something counts as failed, such as a timeout or a silent host:
    a busy test machine is no faster for the factor.
    """
    text = os.environ.get(TIME_SCALE_VARIABLE, "1")
    try:
        factor = float(text)
    except ValueError:
        factor = 0.0
    if not 0 < factor <= 1:
        raise ValueError(f"{TIME_SCALE_VARIABLE} is {text!r}, expected a number above 0, at most 1")
    return seconds * factor


_retention_lag_us: list[Callable[[], int]] = [lambda: 0]


def use_retention_lag(lag_us: Callable[[], int]) -> None:
    """Let retention in this process leave out the jumps that ``peer/clock_jumps.py`` finds."""
    _retention_lag_us[0] = lag_us


def retention_lag_us() -> int:
    """Return how far the time of retention is behind the wall clock."""
    return _retention_lag_us[0]()


def retention_time_us(wall_us: int) -> int:
    """Return the time by which users' data is deleted, given a fresh reading of the wall clock."""
    return max(wall_us - retention_lag_us(), 0)


class Clock(Protocol):
    """What code that needs time takes as an argument."""

    def wall_us(self) -> int:
        """Microseconds since the Unix epoch; may jump."""
        ...

    def monotonic_us(self) -> int:
        """Microseconds since some start; never goes back. For durations and deadlines."""
        ...


class SystemClock:
    """The machine's clocks."""

    def wall_us(self) -> int:
        """Microseconds since the Unix epoch."""
        return time.time_ns() // 1_000

    def monotonic_us(self) -> int:
        """Microseconds since boot (CLOCK_MONOTONIC)."""
        return time.monotonic_ns() // 1_000
