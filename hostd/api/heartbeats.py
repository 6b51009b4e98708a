"""Keeps a client waiting for a request whose work grows with the size of the data.

A client's timeout measures silence. While the handler of a route with ``grows=True`` works, the
host sends the interim response ``100 Continue`` at intervals. The final response keeps its status
and headers, and ``http.client`` skips interim responses by itself.

All other routes get heartbeats while a disk of the lab stalls, because a change waits for it.

The wait still ends when nothing moves. Each step between hosts has its own limit on silence, a
stopped daemon sends no heartbeat, and a request is ended here when the host's disk hangs.
"""

from __future__ import annotations

import asyncio
import builtins
import math
import os
from collections.abc import Callable
from contextlib import suppress

from aiohttp import HttpVersion11, web

from hostd.api.problems import Handler
from hostd.api.route import endpoint_of
from hostd.control.hosts.host_client import HEARTBEAT
from hostd.errors import InvalidError, TimeoutError
from hostd.fs import CAS
from hostd.peer import Cluster
from hostd.store import Store
from hostd.store.stalls import STALL_WAIT_S

INTERVAL_S_MIN, INTERVAL_S_MAX = 0.1, 15.0
"""A client that asks for no interval gets the longest one."""
FIRST_S = 2.0
"""At the first heartbeat, the client of a sandbox asks why that waits."""
DISK_HUNG_S = 300.0
"""Even a disk that writes back gigabytes creates an empty file sooner."""
PATIENT_INTERVAL_S = 5.0
"""A client that asks for a shorter interval has a short timeout, and wants no wait for a disk."""
_INTERIM = b"HTTP/1.1 100 Continue\r\n\r\n"
OF_PROXIES = ("Via", "Forwarded", "X-Forwarded-For")


def touch_store(cas: CAS) -> None:
    """Create and delete an empty file in the content store. An error is an answer too."""
    with suppress(OSError):
        os.close(os.open(path := cas.scratch_name(), os.O_CREAT | os.O_CLOEXEC, 0o600))
        os.unlink(path)


def is_any_disk_stalled(store: Store, cluster: Cluster) -> bool:
    """Return whether a request may be waiting for the disk of this host or of another one."""
    return store.waits_for_disk or bool(cluster.unwell_hosts())


class DiskProbe:
    """Finds out whether the disk and the thread pool still answer, with one thread at most."""

    def __init__(
        self,
        touch: Callable[[], object],
        limit_s: float = DISK_HUNG_S,
        is_any_stalled: Callable[[], bool] = bool,
    ) -> None:
        self.is_any_stalled = is_any_stalled
        self.limit_s = limit_s
        self._touch = touch
        self._running: asyncio.Future[object] | None = None
        self._begun_s = 0.0

    def is_hung(self) -> bool:
        """Return whether the last probe is overdue, and start another if it has finished."""
        loop = asyncio.get_running_loop()
        if self._running is None or self._running.done():
            self._running, self._begun_s = loop.run_in_executor(None, self._touch), loop.time()
        return loop.time() - self._begun_s > self.limit_s


async def send_heartbeats(
    disk: DiskProbe, request: web.Request, handler: Handler
) -> web.StreamResponse:
    """Send heartbeats from the end of the request's body until the response begins."""
    endpoint = endpoint_of(request)
    if endpoint is None or "Upgrade" in request.headers:
        return await handler(request)
    grows = endpoint.route.grows or endpoint.route.reads_volumes
    interval_s = _interval_s(request)
    if interval_s is None or (not grows and interval_s < PATIENT_INTERVAL_S):
        return await handler(request)
    loop, limit = asyncio.get_running_loop(), asyncio.timeout(None)
    timer: asyncio.TimerHandle
    stall_ends_s = loop.time() + STALL_WAIT_S

    def beat() -> None:
        nonlocal timer
        if request.writer.output_size or request.transport is None:
            return
        if grows and disk.is_hung():
            limit.reschedule(loop.time())
            return
        is_worth_waiting = grows or (loop.time() < stall_ends_s and disk.is_any_stalled())
        if is_worth_waiting and request.content.is_eof():
            request.transport.write(_INTERIM)
        timer = loop.call_later(interval_s, beat)

    timer = loop.call_later(min(interval_s, FIRST_S) if grows else interval_s, beat)
    try:
        async with limit:
            return await handler(request)
    except builtins.TimeoutError:
        if not limit.expired():
            raise
        raise TimeoutError(
            f"the host's disk has not answered for {disk.limit_s:g} s",
            hint="an admin finds the cause in that host's kernel log",
        ) from None
    finally:
        timer.cancel()


def _interval_s(request: web.Request) -> float | None:
    """Return the time between heartbeats, or None for a client that may not understand them."""
    headers = request.headers
    if request.version < HttpVersion11 or any(name in headers for name in OF_PROXIES):
        return None
    if (text := headers.get(HEARTBEAT)) is None:
        is_http_client = (
            "User-Agent" not in headers and headers.get("Accept-Encoding") == "identity"
        )
        return INTERVAL_S_MAX if is_http_client else None
    with suppress(ValueError):
        if 0 <= (interval_s := float(text.removesuffix("s"))) < math.inf:
            return min(max(interval_s, INTERVAL_S_MIN), INTERVAL_S_MAX)
    raise InvalidError(f"the header {HEARTBEAT} is {text[:40]!r}, expected a number of seconds")
