"""Ends the containers of a function's old version, and keeps those that are still of use.

A new version may need minutes to start, or never start. In a rolling deployment the old pool
therefore becomes the *stand-in* of the new one: it starts no containers, and those that it has take
web requests from the new pool's line. Other calls wait for the new version, unless they belong to a
run that has begun (``versions``). The new pool asks for as many containers as the stand-in has.

A version that replaces containers is also *on trial*: it starts one container without waiting for
an input, so that whoever has deployed it learns whether it starts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from hostd.clock import Clock
from hostd.functions import autoscaler
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool, Trial
from hostd.functions.failures import headline
from hostd.functions.fleet import Fleet
from hostd.functions.open_pages import OpenPages
from hostd.model.apps import FailedStart
from hostd.scheduler.timers import Timers

CHECK_EVERY_S = 1.0
"""A new version that has got no place in this time needs that of an old container."""
TRIAL_PLACE_WAIT_S = 600.0
"""A trial that has got no place in this time is given up."""
REPLACED = "a newer version takes its place"


class Rollouts:
    """Retires pools. Runs on the event loop, between two awaits."""

    def __init__(
        self,
        fleet: Fleet,
        clock: Clock,
        timers: Timers,
        pages: OpenPages,
        *,
        pump: Callable[[Pool], None],
    ) -> None:
        self._fleet = fleet
        self._clock = clock
        self._timers = timers
        self._pages = pages
        self._pump = pump

    def retire(self, old: Pool, new: Pool | None, *, recreate: bool, reason: str) -> None:
        """Close a pool and its own stand-in. One of the two may stand in for ``new``."""
        pools, old.stand_in = [each for each in (old.stand_in, old) if each is not None], None
        if new is None or recreate or old.limits.single_use or new.limits.single_use:
            for pool in pools:
                self._close(pool, reason, recreate=recreate)
            for container in self._pages.kept_of(old):
                (self._fleet.stop if recreate else self._pages.end)(container, reason)
            if new is not None:
                new.accepts_stand_in = False
            return
        if old.trial is not Trial.NONE or any(each.ready or each.starting for each in pools):
            self.put_on_trial(new)
        for pool in pools:
            if new.stand_in is None and self._is_of_use(pool, new):
                self.appoint(pool, new)
                ready = [each for each in pool.containers.values() if each.is_ready]
                self._fleet.close_pool(pool, reason, spare=ready + _busy(pool))
                pool.stuck_timer = None  # That has cancelled it, and it may be needed again.
            else:
                self._close(pool, reason, recreate=False, keeps_pages=True)

    def put_on_trial(self, new: Pool) -> None:
        """Let a version that replaces containers start one, unless it has done so already."""
        if not new.ready and not new.limits.single_use:
            new.trial = Trial.WANTED
            self._timers.call_later(TRIAL_PLACE_WAIT_S, partial(self._give_up_trial, new))

    def appoint(self, old: Pool, new: Pool) -> None:
        """Make an old version the stand-in of the new one, for as long as it is of use."""
        new.stand_in = old
        self._timers.call_later(CHECK_EVERY_S, partial(self._check, new, was_waiting=False))

    def advance(self, pool: Pool) -> None:
        """End a pool's stand-in when that is of no more use, or the pool's own are ready."""
        old = pool.stand_in
        if old is None:
            return
        if (pool.ready and not pool.starting) or not self._is_of_use(old, pool):
            pool.stand_in = None
            self._close(old, REPLACED, recreate=False, keeps_pages=True)
        elif pool.ready and (most := pool.limits.max_containers) is not None:
            for _ in range(min(old.ready + pool.ready - most, old.ready)):
                self._end_one(old, REPLACED)

    def _is_of_use(self, old: Pool, new: Pool) -> bool:
        """Return whether an old version has containers, and may get inputs for them."""
        return old.ready > 0 and not old.web_methods.isdisjoint(new.web_methods)

    def _give_up_trial(self, pool: Pool) -> None:
        if pool.trial is Trial.WANTED and not pool.starting and not pool.is_closed:
            pool.trial = Trial.NONE
            self._fleet.scale(pool)

    def _check(self, pool: Pool, *, was_waiting: bool) -> None:
        """Let idle old containers end in their time, and make room for a new one that has none."""
        old = pool.stand_in
        if old is None or pool.is_closed:
            return
        now_us, idle = self._clock.monotonic_us(), list(old.idle.values())
        count = autoscaler.containers_to_stop(
            [each.idle_us for each in idle],
            ready=old.ready,
            desired=old.limits.min_containers,
            limits=old.limits,
            now_us=now_us,
        )
        for container in idle[:count]:
            self._fleet.stop(container, f"idle for {(now_us - container.idle_us) / 1e6:.0f} s")
        # After a failed start the old version is all that works, so it keeps its place.
        is_waiting = not (pool.containers or pool.last_failure or old.stopping)
        if is_waiting and was_waiting and old.ready:
            self._end_one(old, "a newer version needs its place")
        self.advance(pool)
        self._timers.call_later(CHECK_EVERY_S, partial(self._check, pool, was_waiting=is_waiting))
        self._pump(pool)
        self._fleet.scale(pool)

    def _end_one(self, old: Pool, reason: str) -> None:
        """End the ready container that has the fewest inputs, after it has answered them."""
        ready = (each for each in old.containers.values() if each.is_ready)
        self._pages.end(min(ready, key=lambda each: len(each.in_flight)), reason)

    def _close(self, pool: Pool, reason: str, *, recreate: bool, keeps_pages: bool = False) -> None:
        kept = self._pages.keep(pool, reason) if keeps_pages else []
        busy = [] if recreate else [each for each in _busy(pool) if each not in kept]
        for container in busy:
            self._pages.end(container, reason)
        self._fleet.close_pool(pool, reason, spare=busy + kept)


def _busy(pool: Pool) -> list[Container]:
    """Return the containers that are answering, also those that take no further input."""
    return [each for each in pool.containers.values() if each.in_flight]


def rolling_out(pools: Iterable[Pool]) -> list[str]:
    """Return the functions for which an earlier version still answers."""
    return sorted({pool.function.spec.name for pool in pools if pool.stand_in is not None})


def starting(pools: Iterable[Pool]) -> list[str]:
    """Return the functions that are on trial, and have neither started nor failed yet."""
    return sorted({pool.function.spec.name for pool in pools if pool.trial is Trial.WANTED})


def waiting_for_gpus(pools: Iterable[Pool]) -> list[str]:
    """Return the functions that need a GPU and have no container."""
    return sorted({e.function.spec.name for e in pools if e.function.spec.gpu and not e.containers})


def failed_starts(pools: Iterable[Pool]) -> list[FailedStart]:
    """Return the functions whose trial has failed, and which have not started since."""
    return [
        FailedStart(
            function=pool.function.spec.name,
            text=headline(pool.last_failure),
            container_id=pool.last_crash[0] if pool.last_crash else "",
        )
        for pool in pools
        if pool.trial is Trial.FAILED and pool.last_failure is not None
    ]
