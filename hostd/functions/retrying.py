"""Where a retry runs, and in whose company.

An input may have failed because of its container, so its retry prefers another one. If all others
are busy, it waits ``OTHER_CONTAINER_WAIT_S`` for the first of them that answers.

A batch fails as a whole, although one input may be the cause. Each retry therefore runs in a batch
of at most half the size, and the last one alone.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from hostd.clock import Clock
from hostd.functions.calls import Input, InputPhase
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.ids import FunctionId
from hostd.scheduler.timers import Timer, Timers

OTHER_CONTAINER_WAIT_S = 5.0


@dataclass(frozen=True, slots=True)
class _Wait:
    """The timer of a retry that waits. The end of the input's call cancels it too."""

    timer: Timer
    forget: Callable[[], None]

    def cancel(self) -> None:
        self.timer.cancel()
        self.forget()


class RetryPlacement:
    """Keeps retries away from the containers in which they have failed."""

    def __init__(self, clock: Clock, timers: Timers, *, pump: Callable[[Pool], None]) -> None:
        self._clock = clock
        self._timers = timers
        self._pump = pump
        self.waiting: dict[FunctionId, dict[Input, None]] = {}
        """The retries that wait for another container, outside of their lines, oldest first."""

    def choose(self, entry: Input, free: Container) -> Container | None:
        """Return the container for an input that was taken from the line; None if it waits."""
        if entry.failed_in != free.id:
            return free
        pool = free.pool
        groups = [pool.idle] if pool.may_begin else []
        if pool.is_shared:
            groups += [pool.open, pool.crowded]
        for group in groups:
            for other in reversed(group.values()):
                if other is not free:
                    return other
        if pool.ready < 2:
            return free
        entry.phase = InputPhase.DELAYED
        entry.retry_at_us = self._clock.monotonic_us() + round(OTHER_CONTAINER_WAIT_S * 1e6)
        timer = self._timers.call_later(OTHER_CONTAINER_WAIT_S, partial(self._give_up, entry))
        entry.timer = _Wait(timer, partial(self._forget, entry))
        self.waiting.setdefault(entry.call.function_id, {})[entry] = None
        return None

    def offer(self, container: Container) -> None:
        """Put the retries that may run in a container, which has room, at the front of the line."""
        if container.is_ready:
            for entry in reversed(list(self.waiting.get(container.pool.function.id, ()))):
                is_its_version = entry.call.pool is container.pool or container.pool.is_closed
                if is_its_version and entry.failed_in != container.id:
                    self._release(entry)

    def _give_up(self, entry: Input) -> None:
        entry.failed_in = ""
        self._release(entry)
        self._pump(entry.call.pool)

    def _release(self, entry: Input) -> None:
        assert entry.timer is not None, entry.id
        entry.timer.cancel()
        entry.timer = None
        entry.call.pool.line.append_first(entry)

    def _forget(self, entry: Input) -> None:
        waiting = self.waiting[entry.call.function_id]
        del waiting[entry]
        if not waiting:
            del self.waiting[entry.call.function_id]


def batch_limit(entry: Input, pool: Pool) -> int:
    """Return the size of the largest batch in which an input may run."""
    if not entry.failures:
        return pool.manner.batch_max
    if entry.failures >= entry.call.pool.function.spec.retries.max_retries:
        return 1
    return max(1, min(entry.batch_size // 2, pool.manner.batch_max))


def fill_batch(first: Input, pool: Pool, take: Callable[[], Input | None]) -> list[Input]:
    """Return the batch that an input begins. It holds only inputs with the same limit."""
    batch, limit = [first], batch_limit(first, pool)
    while len(batch) < limit and (entry := take()) is not None:
        if batch_limit(entry, pool) != limit:
            entry.call.pool.line.append_first(entry)
            break
        batch.append(entry)
    for entry in batch:
        entry.batch_size = len(batch)
    return batch
