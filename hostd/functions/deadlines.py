"""Finds the inputs that run longer than their function's ``timeout``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from hostd.clock import Clock
from hostd.errors import Error, FunctionTimeoutError
from hostd.functions.allocation import Phase
from hostd.functions.attempts import Attempts
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.stacks import StackDump
from hostd.scheduler.timers import Timers
from hostd.shared.units import spell_microseconds as span

KEPT_ANSWER_US = 1_000_000
"""For an answer that a host has kept to arrive, before its input counts as late."""
STACK_LEAD_MAX_US = 1_000_000
"""A container is asked for its stacks so long before a timeout, so that the error does not wait."""
PAUSED_LOOK_US = 100_000
"""The time that a paused generator has left stands still, however short it is."""


class Deadlines:
    """One timer for each container, not for each input: it looks when it fires and is set again."""

    def __init__(
        self,
        clock: Clock,
        timers: Timers,
        attempts: Attempts,
        on_late: Callable[[Container, Input], None],
    ) -> None:
        self._clock = clock
        self._timers = timers
        self._attempts = attempts
        self._on_late = on_late

    def watch(self, container: Container, delay_us: int) -> None:
        """Look at the container's oldest input after so long, or when its stack is due."""
        pool = container.pool
        delay_us = min(delay_us, pool.timeout_us - _stack_lead_us(pool))
        container.deadline_timer = self._timers.call_later(
            delay_us / 1e6, partial(self._look, container)
        )

    def _look(self, container: Container) -> None:
        container.deadline_timer = None
        pool, now_us = container.pool, self._clock.monotonic_us()
        first = next(container.wanted(), None)
        if container.allocation.phase is Phase.STOPPING or not container.in_flight:
            return
        if first is None or not (pool.is_shared or first[0] == next(iter(container.in_flight))):
            # It is cancelled and ends soon; the one behind it has its own time.
            self.watch(container, min(pool.timeout_us, 1_000_000))
            return

        def time_left_us(running: tuple[int, Input]) -> int:
            if running[1].call.page in ("socket", "stream") and not container.is_closed:
                return pool.timeout_us  # It lasts for as long as its page is open.
            begun_us = container.begun_us.get(running[0], container.head_us)
            return begun_us + running[1].paused_for_us(now_us) + pool.timeout_us - now_us

        # A generator that was paused may have more time left than an input that began after it.
        token, entry = min(container.wanted(), key=time_left_us) if pool.is_shared else first
        left_us = time_left_us((token, entry))
        if left_us > 0 and entry.paused_at_us is not None:
            self.watch(container, max(left_us - _stack_lead_us(pool), PAUSED_LOOK_US))
        elif left_us > _stack_lead_us(pool):
            self.watch(container, left_us - _stack_lead_us(pool))
        elif left_us > 0:
            # One dump serves all inputs that run side by side and are late together.
            if _recent_dump(container, now_us) is None:
                _ask_for_stacks(container, now_us)
            self.watch(container, left_us)
        elif self._attempts.is_silent(token):  # It may have ended in time.
            self.watch(container, KEPT_ANSWER_US)
        else:
            begun_us = container.begun_us.get(token, container.head_us)
            if container.stack_dump is not None and container.stack_dump.asked_us < begun_us:
                container.stack_dump = None  # It shows an earlier input.
            self._on_late(container, entry)


def _stack_lead_us(pool: Pool) -> int:
    return min(pool.timeout_us // 4, STACK_LEAD_MAX_US)


def _recent_dump(container: Container, now_us: int) -> StackDump | None:
    dump = container.stack_dump
    is_recent = dump is not None and now_us - dump.asked_us <= 2 * _stack_lead_us(container.pool)
    return dump if is_recent else None


def _ask_for_stacks(container: Container, now_us: int) -> None:
    if container.handle is not None:
        container.stack_dump = StackDump(now_us)
        container.handle.print_stacks()


def timeout_error(pool: Pool, entry: Input) -> Error:
    """What the caller of a late input gets."""
    text = f"input {entry.index} of {pool.name} ran longer than timeout={span(pool.timeout_us)}"
    dump = entry.container.stack_dump if entry.container is not None else None
    if dump is not None and (stacks := dump.text()):
        text += f"\nshortly before, its container was here (most recent call last):\n{stacks}"
    return FunctionTimeoutError(
        text,
        hint="raise timeout= of the function, or make its inputs smaller",
        timeout_s=pool.timeout_us / 1e6,
    )
