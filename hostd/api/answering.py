"""Chooses the host that answers a request, and keeps the request alive while that changes.

Most requests are the leader's. It answers when a majority has confirmed that it leads, so that
nobody reads what was true before somebody else's change. While nobody leads, requests wait for an
election. After that, this host answers the routes with ``without_leader`` from its own copy of the
state, and refuses the others at once.

Routes with ``here`` are about the very host that is asked, and so is every request with the header
``Hostd-Here``, by which one host asks another about its own containers.
"""

from __future__ import annotations

import asyncio
import builtins
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cached_property

from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of, is_from_host, warn
from hostd.api.auth.open_access import OpenAccess
from hostd.api.bodies.upload_admission import is_upload
from hostd.api.downloads import Downloads
from hostd.api.forwarding import RELAYED, Forwarder, container_of, leading
from hostd.api.problems import Handler
from hostd.api.route import IS_LEADERLESS, LEADER_TO_ASK, Route, endpoint_of
from hostd.control.access.known_rights import KnownRights
from hostd.control.access.standing import Standing
from hostd.control.hosts.host_client import HERE
from hostd.control.lifecycle import Lifecycle
from hostd.errors import ConnectionError, NotFoundError, TimeoutError
from hostd.ids import HostId
from hostd.peer import Cluster
from hostd.proxy import BEGUN
from hostd.store import Store

AGAIN_S = 15.0
"""When the leader is lost, a request waits this long for another one to answer."""
PAUSE_S, LOOK_S = 0.1, 0.5
STALLED_READ_S = 5.0
"""While disks stall, a leader answers routes with ``without_leader`` unconfirmed after so long."""


async def pass_on(
    answering: Answering, request: web.Request, handler: Handler
) -> web.StreamResponse:
    """Answer here what can be answered here, and pass the rest on to the leader."""
    endpoint = endpoint_of(request)
    if endpoint is None or endpoint.route.here:
        return await handler(request)
    route = endpoint.route
    if (route.on_host or route.asks_leader) and _is_admitted_here(request):
        return await answering.answer_session(route, request, handler)
    if HERE in request.headers:
        return await handler(request)
    return await answering.answer(route, request, handler)


def _is_admitted_here(request: web.Request) -> bool:
    """Return whether a person has reached this host, and not another one that asks for them."""
    return caller_of(request) is None and not _is_passed_on(request)


def _is_passed_on(request: web.Request) -> bool:
    return (RELAYED in request.headers or HERE in request.headers) and is_from_host(request)


@dataclass(frozen=True)
class Answering:
    """The ways in which a request that is meant for the leader gets its answer."""

    store: Store
    cluster: Cluster
    lifecycle: Lifecycle
    forwarder: Forwarder
    rights: KnownRights
    downloads: Downloads

    @cached_property
    def _sessions(self) -> OpenAccess:
        # They have their own watcher, so that a slow leader delays no check of other requests.
        return OpenAccess(self.rights.identities)

    async def answer_session(
        self, route: Route, request: web.Request, handler: Handler
    ) -> web.StreamResponse:
        """Answer a request that leads into a container, and end it with the person's access."""
        who = identity_of(request)
        claim = self.rights.claim(Standing.of(who, who.role))
        if claim is not None and self.rights.are_too_old:
            await self.cluster.wait_leader(fails_fast=True)
        with self._sessions.during(request, claim):
            if HERE in request.headers:
                return await handler(request)
            return await self.answer(route, request, handler)

    async def answer(
        self, route: Route, request: web.Request, handler: Handler
    ) -> web.StreamResponse:
        """Return the answer of whoever leads, or this host's own if nobody does."""
        if self.cluster.leads and self.cluster.is_alone:
            with leading(self.lifecycle, request):
                return await self._when_restored(route, request, handler)
        if self.cluster.is_guest:
            container_of(request)
        loop = asyncio.get_running_loop()
        again_until_s = None
        while True:
            if route.of_upgrade and self.cluster.is_between_releases:
                return await handler(request)
            try:
                leader = await self.cluster.wait_leader(fails_fast=caller_of(request) is None)
            except ConnectionError as error:
                response = await self._without_leader(route, request, handler, error)
            else:
                try:
                    response = await self._through(leader, route, request, handler)
                except ConnectionError:
                    again_until_s = again_until_s or loop.time() + AGAIN_S
                    is_final = leader == self.cluster.host_id or loop.time() > again_until_s
                    if is_final or not _can_repeat(route, request):
                        raise
                    response = None
            if response is not None:
                return response
            await asyncio.sleep(PAUSE_S)

    async def _through(
        self, leader: HostId, route: Route, request: web.Request, handler: Handler
    ) -> web.StreamResponse | None:
        """Return a leader's answer, or None if the next leader has to be asked."""
        if leader != self.cluster.host_id:
            if route.asks_leader and self._carries(request):
                request[LEADER_TO_ASK] = leader
                return await handler(request)
            if route.sends_files and not self.cluster.is_guest:
                return await self.downloads.ask_leader(request, leader)
            return await self.forwarder.ask_leader(request, leader)
        if not await self._confirm_lead(route, request):
            return None
        attempt = _Attempt(request, is_repeatable=route.without_leader and not request.body_exists)
        with leading(self.lifecycle, request, attempt.interrupt):
            return await attempt.run(lambda _: self._when_restored(route, request, handler))

    def _carries(self, request: web.Request) -> bool:
        """Return whether this host carries a request's data. For code, it carries only uploads."""
        if self.cluster.is_guest or _is_passed_on(request):
            return False
        return caller_of(request) is None or is_upload(request)

    async def _when_restored(
        self, route: Route, request: web.Request, handler: Handler
    ) -> web.StreamResponse:
        if not route.state_only:
            await self.lifecycle.restored.wait()  # A new leader may have to fetch an image first.
        return await handler(request)

    async def _confirm_lead(self, route: Route, request: web.Request) -> bool:
        """Return whether this host still leads. One that was stopped may not know otherwise yet."""
        loop = asyncio.get_running_loop()
        stalled_at_s = loop.time() + STALLED_READ_S
        barrier = loop.create_task(self.store.barrier())
        try:
            while not barrier.done():
                await asyncio.wait([barrier], timeout=LOOK_S)
                if barrier.done():
                    barrier.result()
                elif not self.cluster.is_elected:
                    return False
                elif loop.time() > stalled_at_s and self._may_skip_majority(route):
                    warn(request, "this may be out of date, because the voters' disks are stalled")
                    break
        except TimeoutError:
            if self.cluster.is_elected:
                raise
        finally:
            barrier.cancel()
        return self.cluster.is_elected and self.cluster.leads

    def _may_skip_majority(self, route: Route) -> bool:
        is_allowed = route.without_leader and self.rights.config.api.leaderless_s > 0
        return is_allowed and self.cluster.waits_for_disks()

    async def _without_leader(
        self, route: Route, request: web.Request, handler: Handler, absence: ConnectionError
    ) -> web.StreamResponse | None:
        """Answer from this host's copy of the state. Return None if a leader comes back first."""
        if not route.without_leader or caller_of(request) or self.rights.are_too_old:
            raise absence
        request[IS_LEADERLESS] = True
        warn(request, f"this may be out of date, and lacks apps and calls: {absence.text}")
        try:
            if route.on_host or route.asks_leader:
                return await handler(request)
            attempt = _Attempt(request, is_repeatable=not request.body_exists)
            with self._until_absence_ends(attempt.interrupt):
                return await attempt.run(handler)
        except NotFoundError:
            raise absence from None  # Only a leader can say that something does not exist.
        finally:
            del request[IS_LEADERLESS]

    @contextmanager
    def _until_absence_ends(self, interrupt: Callable[[], None]) -> Iterator[None]:
        """Interrupt an answer, such as a followed log, when this host may give it no longer."""
        loop = asyncio.get_running_loop()
        timer: asyncio.TimerHandle

        def look() -> None:
            nonlocal timer
            if self.cluster.leader() is not None or self.rights.are_too_old:
                interrupt()
            else:
                timer = loop.call_later(LOOK_S, look)

        timer = loop.call_later(LOOK_S, look)
        try:
            yield
        finally:
            timer.cancel()


def _can_repeat(route: Route, request: web.Request) -> bool:
    is_harmless = request.method == "GET" or (route.without_leader and not request.body_exists)
    return is_harmless and not request.get(BEGUN)


class _Attempt:
    """One run of a handler. If it is interrupted before it answers, the client need not notice."""

    def __init__(self, request: web.Request, *, is_repeatable: bool) -> None:
        self._request = request
        self._is_repeatable = is_repeatable
        self._scope = asyncio.timeout(None)

    async def run(self, handler: Handler) -> web.StreamResponse | None:
        """Return the handler's answer, or None if it was interrupted and can be repeated."""
        try:
            async with self._scope:
                return await handler(self._request)
        except builtins.TimeoutError:
            if not self._scope.expired():
                raise
        if self._request.writer.output_size:  # The answer began in that very moment.
            raise ConnectionError("the leader has changed")
        return None

    def interrupt(self) -> None:
        """Cancel the handler. If that cannot be hidden, break the client's connection."""
        if self._is_repeatable and not self._request.writer.output_size:
            self._scope.reschedule(0)
        elif self._request.transport is not None:
            self._request.transport.abort()
