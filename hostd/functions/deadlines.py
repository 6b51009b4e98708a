"""Finds the inputs that run longer than their function's ``timeout``."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from hostd.clock import Clock
from hostd.compat.v0_1 import job_spec
from hostd.errors import Error, FunctionTimeoutError
from hostd.functions.allocation import Phase
from hostd.functions.attempts import Attempts
from hostd.functions.calls import Input
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.model.apps import JOB_MODULE
from hostd.scheduler.timers import Timers
from hostd.units import spell_microseconds as span

KEPT_ANSWER_US = 1_000_000
"""For an answer that a host has kept to arrive, before its input counts as late."""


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
        """Look at the container's oldest input after so long."""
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
        token, entry = first
        begun_us = container.begun_us.get(token, container.head_us)
        left_us = begun_us + pool.timeout_us - now_us
        if left_us > 0:
            self.watch(container, left_us)
        elif self._attempts.is_silent(token):  # It may have ended in time.
            self.watch(container, KEPT_ANSWER_US)
        else:
            self._on_late(container, entry)


def timeout_error(pool: Pool, entry: Input) -> Error:
    """What the caller of a late input gets."""
    if pool.function.spec.module == JOB_MODULE:
        return job_spec.time_limit_error(pool.function.spec)
    return FunctionTimeoutError(
        f"input {entry.index} of {pool.name} ran longer than timeout={span(pool.timeout_us)}",
        hint="raise timeout= of the function, or make its inputs smaller",
        timeout_s=pool.timeout_us / 1e6,
    )
