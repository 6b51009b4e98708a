"""Keeps the containers of a replaced version for the pages that are open in browsers.

A dashboard has the state of a page in one process: its session, its uploads and its downloads. So
a replaced container goes on taking the requests of the browsers whose session it has, while all
others get the new version. A browser leaves it by opening or reloading a page. When the container
has to end, its pages' WebSockets are closed, so that they reconnect where their requests go next.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import partial

from hostd.clock import Clock
from hostd.errors import CancelledError, Error
from hostd.functions.affinity import SESSIONS_MAX
from hostd.functions.autoscaler import Limits
from hostd.functions.calls import Call, Input
from hostd.functions.container import Container
from hostd.functions.dispatch import Pool, Trial
from hostd.functions.fleet import Fleet
from hostd.ids import FunctionId
from hostd.scheduler.timers import Timers

KEPT_MAX_US = 30 * 60 * 1_000_000
"""A replaced container takes the requests of open pages for at most this long."""
PAGE_IDLE_US = 30 * 60 * 1_000_000
"""The ``scaledown_window`` of an app whose pages are opened, in place of the default.

A page without a WebSocket is silent while its visitor thinks, and still needs its uploads then."""
_DEFAULT_IDLE_US = Limits().scaledown_window_us
CHECK_EVERY_S = 1.0
"""A new version that has got no place in this time needs that of a kept container."""


class OpenPages:
    """The containers that are kept for pages. Runs on the event loop, between two awaits."""

    def __init__(
        self, fleet: Fleet, clock: Clock, timers: Timers, end_call: Callable[[Call, Error], None]
    ) -> None:
        self._fleet = fleet
        self._clock = clock
        self._timers = timers
        self._end_call = end_call
        self._kept: dict[FunctionId, list[Container]] = {}

    def keep(self, old: Pool, reason: str) -> list[Container]:
        """Keep those containers of a replaced version that have served pages, and return them."""
        found = [each for each in old.containers.values() if each.is_ready and each.browsers]
        until_us = self._clock.monotonic_us() + KEPT_MAX_US
        for container in found:
            self._kept.setdefault(old.function.id, []).append(container)
            self._timers.call_later(0, partial(self._check, container, until_us, reason))
        return found

    def kept_of(self, pool: Pool) -> list[Container]:
        """Return the containers that are kept of a function's earlier versions."""
        return self._kept.get(pool.function.id, [])

    def place(self, pool: Pool, send: Callable[[Container, Input], None]) -> None:
        """Send the waiting requests of open pages to their kept containers, if those have room."""
        for container in self.kept_of(pool):
            while (
                container.is_ready
                and len(container.in_flight) < container.pool.manner.inputs_max
                and (entry := pool.line.take_of(partial(_is_at_home_in, container)))
            ):
                send(container, entry)

    def move_on(self, call: Call) -> None:
        """Move the session of a browser that opens a page to the newest version, with all tabs."""
        for container in self.kept_of(call.pool):
            if call.session in container.browsers:
                container.browsers.remove(call.session)
                self._close_sockets(
                    each for each in _calls_in(container) if each.session == call.session
                )

    def end(self, container: Container, reason: str) -> None:
        """End a replaced container once it has answered, and let its pages reconnect now."""
        if container.in_flight:
            self._fleet.drain(container, reason)
            self._close_sockets(_calls_in(container))
        else:
            self._fleet.stop(container, reason)

    def _close_sockets(self, calls: Iterable[Call]) -> None:
        def close(call: Call) -> None:
            if call.is_open:
                self._end_call(call, CancelledError("its page moves to the app's new version"))

        # Later, because ending a call makes its sink and the dispatcher run.
        for call in calls:
            if call.page == "socket":
                self._timers.call_later(0, partial(close, call))

    def _check(
        self, container: Container, until_us: int, reason: str, *, was_waiting: bool = False
    ) -> None:
        newest = container.pool
        while newest.successor is not None:
            newest = newest.successor
        is_wanted = newest.queued > 0 or newest.trial is Trial.WANTED
        # After a failed start the new version waits for its next attempt, and not for a place.
        is_waiting = is_wanted and not (newest.containers or newest.last_failure)
        if not container.is_closed:
            if self._may_stay(container, newest, until_us) and not (is_waiting and was_waiting):
                again = partial(self._check, container, until_us, reason, was_waiting=is_waiting)
                self._timers.call_later(CHECK_EVERY_S, again)
                return
            self.end(container, reason)
        kept = self._kept[container.pool.function.id]
        kept.remove(container)
        if not kept:
            del self._kept[container.pool.function.id]

    def _may_stay(self, container: Container, newest: Pool, until_us: int) -> bool:
        """Return whether it has pages and time left, and would stay without the deployment."""
        now_us, limits, most = self._clock.monotonic_us(), container.pool.limits, newest.limits
        count = len(newest.containers) + len(self.kept_of(container.pool))
        if container.pool.has_old_secrets:
            return False
        if now_us >= until_us or not container.browsers or count > (most.max_containers or count):
            return False
        is_in_use = container.in_flight or now_us - container.idle_us < limits.scaledown_window_us
        return bool(is_in_use or limits.min_containers)


def note_browser(container: Container, call: Call) -> None:
    """Note that a container gets a request of a page, whose visitor may pause for a while."""
    pool = container.pool
    if len(container.browsers) < SESSIONS_MAX and pool.affinity.is_home(call.session, container):
        container.browsers.add(call.session)
    web = pool.function.spec.web
    is_opening = call.page == "opening" and not (web and web.kind == "fastapi")
    if is_opening and pool.limits.scaledown_window_us == _DEFAULT_IDLE_US:
        pool.limits = replace(pool.limits, scaledown_window_us=PAGE_IDLE_US)


def _calls_in(container: Container) -> list[Call]:
    return [entry.call for _, entry in container.wanted()]


def _is_at_home_in(container: Container, call: Call) -> bool:
    is_served = bool(call.page) and call.method in container.pool.web_methods
    return is_served and call.session in container.browsers
