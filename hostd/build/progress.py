"""Waits for a build step for as long as it makes progress."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from hostd.runtime import Container, ContainerExit
from hostd.shared.units import spell_duration

STALL_S = 3_600.0
"""A step ends when it has neither printed nor computed for this long."""
STEP_S_MAX = 86_400.0
"""This ends a step that loops for ever."""
_CHECKS_PER_STALL = 12
_BUSY_SHARE = 0.02
"""A step that only polls uses less than this share of one core."""


async def wait_for_step(container: Container, lines_printed: Callable[[], int]) -> ContainerExit:
    """Return how the container has ended.

    Raises:
        TimeoutError: with the reason, as the rest of a sentence that begins with the step.
    """
    interval_s = STALL_S / _CHECKS_PER_STALL
    idle_checks = lines_before = 0
    cpu_before_s = 0.0
    for _ in range(round(STEP_S_MAX / interval_s)):
        with contextlib.suppress(TimeoutError):
            return await asyncio.wait_for(container.wait(), interval_s)
        cpu_s = container.usage().cpu_s
        has_computed = cpu_s - cpu_before_s >= _BUSY_SHARE * interval_s
        idle_checks = 0 if has_computed or lines_printed() > lines_before else idle_checks + 1
        if idle_checks >= _CHECKS_PER_STALL:
            raise TimeoutError(f"has neither printed nor computed for {spell_duration(STALL_S)}")
        cpu_before_s = cpu_s
        lines_before = lines_printed()
    raise TimeoutError(f"ran longer than {spell_duration(STEP_S_MAX)}")
