"""Ends the containers of a function's old version. Those of a server go on until it is replaced.

A model server needs minutes to start. In a rolling deployment its old pool therefore becomes the
*stand-in* of the new one: it starts no containers, and those that it has take inputs from the new
pool's line. The new pool asks for as many containers as the stand-in has.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from hostd.agent.functions.survivors import server_methods
from hostd.clock import Clock
from hostd.functions import autoscaler
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool
from hostd.functions.fleet import Fleet
from hostd.scheduler.timers import Timers

CHECK_EVERY_S = 1.0
"""A new version that has got no place in this time needs that of an old container."""
REPLACED = "a newer version takes its place"


class Rollouts:
    """Retires pools. Runs on the event loop, between two awaits."""

    def __init__(
        self, fleet: Fleet, clock: Clock, timers: Timers, *, pump: Callable[[Pool], None]
    ) -> None:
        self._fleet = fleet
        self._clock = clock
        self._timers = timers
        self._pump = pump

    def retire(self, old: Pool, new: Pool | None, *, recreate: bool, reason: str) -> None:
        """Close a pool and its own stand-in. One of the two may stand in for ``new``."""
        pools, old.stand_in = [each for each in (old.stand_in, old) if each is not None], None
        for pool in pools:
            if new is not None and not recreate and _can_stand_in(pool, new):
                new.stand_in = pool
                ready = [each for each in pool.containers.values() if each.is_ready]
                self._fleet.close_pool(pool, reason, spare=ready + _busy(pool))
                self._timers.call_later(CHECK_EVERY_S, partial(self._check, new, was_waiting=False))
            else:
                self._close(pool, reason, recreate=recreate)

    def advance(self, pool: Pool) -> None:
        """End a pool's stand-in when that has no container left, or the pool's own are ready."""
        old = pool.stand_in
        if old is not None and (not old.ready or (pool.ready and not pool.starting)):
            pool.stand_in = None
            self._close(old, REPLACED, recreate=False)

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
        ready = [each for each in old.containers.values() if each.is_ready]
        if is_waiting and was_waiting and ready:
            container = min(ready, key=lambda each: len(each.in_flight))
            end = self._fleet.drain if container.in_flight else self._fleet.stop
            end(container, "a newer version needs its place")
        self.advance(pool)
        self._timers.call_later(CHECK_EVERY_S, partial(self._check, pool, was_waiting=is_waiting))
        self._pump(pool)
        self._fleet.scale(pool)

    def _close(self, pool: Pool, reason: str, *, recreate: bool) -> None:
        busy = [] if recreate else _busy(pool)
        for container in busy:
            self._fleet.drain(container, reason)
        self._fleet.close_pool(pool, reason, spare=busy)


def _busy(pool: Pool) -> list[Container]:
    """Return the containers that are answering, also those that take no further input."""
    return [each for each in pool.containers.values() if each.in_flight]


def _can_stand_in(old: Pool, new: Pool) -> bool:
    """Return whether all inputs of the new version are requests that the old servers can take."""
    spec = new.function.spec
    entries = {each.name for each in spec.methods} if spec.is_class else {""}
    is_served = entries == server_methods(spec) and entries <= server_methods(old.function.spec)
    is_reused = not (old.limits.single_use or new.limits.single_use)
    return bool(old.ready and entries and is_served and is_reused) and new.stand_in is None
