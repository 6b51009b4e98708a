"""Gives all floods of log lines together at most half of the event loop's time.

A reader handles a few hundred lines in a step. When its steps have cost enough to matter, it rests
until the time of all earlier rests is over. Floods therefore take turns, however many there are.
Meanwhile their pipes fill, and their containers wait in their own ``write``.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from typing import ClassVar, Final

STEP_LINES: Final = 400
"""So many lines cost the loop about 3 ms."""
LOOP_SHARE: Final = 0.5
CHARGED_FROM_S: Final = 0.002
"""A container that prints little rests only once in some hundred lines."""
BURST_S: Final = 0.02
"""After a quiet time, rests of this length in total are skipped."""
REST_S_MIN: Final = 1e-6
"""A busy machine gives a flood less than its share, but the loop must still take a turn."""
FULL_SINK_REST_S: Final = 0.02

_due_steps: dict[asyncio.AbstractEventLoop, deque[Callable[[], None]]] = {}


class Pace:
    """Counts the processor time that one container's lines cost."""

    _free_at_s: ClassVar[float] = 0.0
    """All readers share this, as they share the process's one event loop."""

    def __init__(self) -> None:
        self._cost_s = 0.0

    def rest_after(self, cost_s: float) -> float:
        """Return how long the reader must rest after a step of this cost, which is mostly 0."""
        self._cost_s += cost_s
        if self._cost_s < CHARGED_FROM_S:
            return 0.0
        now_s = time.monotonic()
        Pace._free_at_s = max(Pace._free_at_s, now_s - BURST_S) + self._cost_s / LOOP_SHARE
        self._cost_s = 0.0
        return max(Pace._free_at_s - now_s, REST_S_MIN)


def call_in_turn(step: Callable[[], None]) -> None:
    """Queue a flood's next step. The loop takes one per turn, even if many rests end at once."""
    loop = asyncio.get_running_loop()
    if loop not in _due_steps:
        loop.call_soon(_take_step, loop)
    _due_steps.setdefault(loop, deque()).append(step)


def _take_step(loop: asyncio.AbstractEventLoop) -> None:
    step = _due_steps[loop].popleft()
    if _due_steps[loop]:
        loop.call_soon(_take_step, loop)
    else:
        del _due_steps[loop]
    step()


def fullness_of(sink: object) -> Callable[[], bool]:
    """Return a sink's optional method ``is_full``, by which it asks for a pause in the lines."""
    return getattr(sink, "is_full", lambda: False)
