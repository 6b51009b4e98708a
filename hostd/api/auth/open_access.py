"""Ends open requests (streams, shells, tunnels, downloads) when what admitted them has ended."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

from aiohttp import web

from hostd.control.access.identities import Identities
from hostd.log import get_logger

log = get_logger(__name__)

LOOK_S = 1.0
IS_ENDED = web.RequestKey("access_has_ended", bool)


class Claim(Protocol):
    """What admitted a request. Equal ones are looked up once."""

    async def holds(self, identities: Identities) -> bool:
        """Whether it still admits."""


class OpenAccess:
    """The open requests of one server. Its task runs only while there are some."""

    def __init__(self, identities: Identities) -> None:
        self._identities = identities
        self._open: dict[Claim, dict[int, web.BaseRequest]] = {}
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[None] | None = None

    @contextmanager
    def during(self, request: web.BaseRequest, claim: Claim | None) -> Iterator[None]:
        """Break the request's connection if the claim ends within the block; None never does."""
        if claim is None:
            yield
            return
        self._open.setdefault(claim, {})[id(request)] = request
        self._look_later()
        try:
            yield
        finally:
            del self._open[claim][id(request)]
            if not self._open[claim]:
                del self._open[claim]

    def _look_later(self) -> None:
        if self._timer is None and self._open:
            self._timer = asyncio.get_running_loop().call_later(LOOK_S, self._begin)

    def _begin(self) -> None:
        if self._open:
            self._task = asyncio.get_running_loop().create_task(self._look())
        else:
            self._timer = None

    async def _look(self) -> None:
        try:
            for claim in tuple(self._open):
                if claim in self._open and not await claim.holds(self._identities):
                    for request in tuple(self._open.get(claim, {}).values()):
                        _end(request)
        except Exception:  # the root of a task: the next look tries again
            log.exception("open requests were not checked")
        finally:
            self._timer = None
            self._look_later()


def _end(request: web.BaseRequest) -> None:
    if request.transport is not None and not request.get(IS_ENDED):
        log.info("access has ended: connection closed", path=request.path)
        request[IS_ENDED] = True
        request.transport.abort()  # Which cancels the handler.
