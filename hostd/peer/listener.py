"""A TCP port that bounds what strangers may hold: time, memory, connections and rate.

A connection is a stranger's until a handler calls ``welcome`` for its request. Strangers share one
budget of memory. When it is used up, the oldest connection of the address with the most makes room;
a newcomer from that very address waits until that one has had ``GRACE_S``. So a crowd behind one
address is served in turn, and other addresses do not wait for it.
docs/reference/security.md has the limits.
"""

from __future__ import annotations

import asyncio
import logging
import resource
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import takewhile
from typing import Any, cast
from weakref import WeakValueDictionary

from aiohttp import StreamReader, web
from aiohttp.http import HttpProcessingError

from hostd.log import get_logger
from hostd.peer.pace import Pace, source_of
from hostd.peer.secured import SecuredTransport, Securing

log = get_logger(__name__)

REQUEST_S = 15.0
"""For the TLS handshake and a request's head; a body without a credential adds time by size."""
BODY_BYTES_PER_S_MIN = 500
HEAD_BYTES_MAX = 64 * 1024
IDLE_S = 75.0
"""Longer than reverse proxies keep their connections."""
STALL_S = 60.0
SIGNED_IN_S = 3_600.0
"""Takes the place of IDLE_S and STALL_S: a pipe into ``image import`` may be silent for minutes."""
BUDGET_BYTES = 32 * 2**20
PLAIN_BYTES, TLS_BYTES = 8 * 1024, 96 * 1024
"""What a connection takes before it has sent anything."""
GRACE_S = 2.0
TURN_S = 0.05
CROWD, HANDSHAKE_S = 64, 0.025
"""An address with so many strangers' connections gets a TLS handshake only this often."""
STALLED_S, STALLED_HANDSHAKE_S, STALLED_FOR_S = 1.0, 1.0, 60.0
"""If their requests are unfinished for so long: this often, for so long or until none waits
or one of them is welcome.

A handshake holds the event loop for some milliseconds, which all other clients feel."""
WAITING_MAX = 4_096
CONNECTIONS_MAX = 16_384
REQUESTS_PER_S, REQUESTS_AT_ONCE = 500, 5_000
"""Of strangers at one address: a class that opens the web UI together fetches 3,000 files."""
SLOWED_S = 1.0
SWEEP_S = 1.0
BACKLOG = 4_096
ACCEPTED_AT_ONCE = 16
TOO_LARGE = b"HTTP/1.1 431 Request Header Fields Too Large\r\nContent-Length: 0\r\n\r\n"

Handler = Callable[[Any], Awaitable[web.StreamResponse]]


def welcome(request: web.BaseRequest, *, is_signed_in: bool = True) -> None:
    """Free a request from the bounds of strangers: its credential is right, or an app takes it."""
    if (visit := _visit_of(request)) is not None:
        visit.patience_s = SIGNED_IN_S if is_signed_in else 0.0
        visit.is_welcome = True
        visit.listener.pardon(visit)


def stall_limit_of(request: web.BaseRequest) -> float | None:
    """Return how long a request's client may take nothing of its answer; None: for ever."""
    visit = _visit_of(request)
    return None if visit is None else visit.patience_s or STALL_S


def is_on_port(request: web.BaseRequest) -> bool:
    """Return whether a request has come through a ``Listener``, and its connection is open."""
    return _visit_of(request) is not None


@contextmanager
def serve_through(
    request: web.BaseRequest, inner: asyncio.Transport | None
) -> Iterator[asyncio.Transport]:
    """Take a request's connection away from HTTP, and yield it to be given another protocol.

    HTTP is then served on ``inner``, within the same bounds as on any connection. The request's
    handler is cancelled at its next wait.
    """
    visit = _visit_of(request)
    assert visit is not None, "the caller has checked is_on_port"
    assert visit.transport is not None
    yield visit.transport
    request.protocol.transport = None  # Otherwise aiohttp would close it.
    visit.connection_lost(None)
    if inner is not None:
        visit.listener.adopt(inner, visit.source)


def _visit_of(request: web.BaseRequest) -> _Visit | None:
    protocol = request.transport.get_protocol() if request.transport is not None else None
    return protocol if isinstance(protocol, _Visit) else None


class _Visit(asyncio.Protocol):
    """One connection; passes everything on to aiohttp's protocol."""

    def __init__(self, listener: Listener, source: str) -> None:
        self.listener = listener
        self.source = source
        self.task: asyncio.Task[None] | None = None
        self.transport: asyncio.Transport | None = None
        self.secured: SecuredTransport | None = None
        """Stands for the transport if the carrier speaks the connection's TLS."""
        self.is_welcome = self.is_busy = False
        self.patience_s = 0.0
        self.cost = 0
        """Its part of the strangers' budget."""
        self._time = asyncio.get_running_loop().time
        self.since_s = self.charged_s = self._moved_s = self._time()
        self._has_begun = True
        """Whether a head is due; otherwise the connection is between two requests."""
        self._head_bytes = self._body_bytes = self._unsent = self._requests = 0
        self._read_s = self._waited_s = 0.0
        """Of a request's time: what its body has taken, and what the handler has."""
        self._body: StreamReader | None = None
        self._http: web.RequestHandler

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        if (other := self.listener.divert(transport)) is not None:
            self.listener.forget(self)
            transport.set_protocol(other)
            other.connection_made(transport)
            return
        if self.secured is not None:
            transport = self.secured.around(transport)
        self.transport = cast("asyncio.Transport", transport)
        self._http = self.listener.server()
        self._http.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        if self.transport is None:
            return
        self._moved_s = self._time()
        is_body = self._body is not None and not self._body.is_eof()
        self._http.data_received(data)
        # The count of heads that are whole: aiohttp has no hook for it.
        if is_body or self._http._request_count > self._requests:
            self._body_bytes += len(data)
        elif not (self.is_busy and self.is_welcome):
            if not self._has_begun:
                self._has_begun, self.since_s = True, self._moved_s
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                self.transport.write(TOO_LARGE)
                self.drop()
            else:
                self.listener.charge(self, self._head_bytes)

    def pause_writing(self) -> None:
        self._http.pause_writing()

    def resume_writing(self) -> None:
        self._moved_s = self._time()
        self._http.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        self.listener.forget(self)
        if self.secured is not None:
            self.secured.release(STALL_S)
        if self.transport is not None:
            self._http.connection_lost(exc)

    def begin(self, request: web.BaseRequest) -> None:
        """A handler has the request, which is a stranger's whoever sent the one before."""
        self.is_busy, self.is_welcome, self._has_begun = True, False, False
        self._requests += 1
        self._read_s = self._waited_s = 0.0
        self._body, self._head_bytes, self.patience_s = request.content, 0, 0.0
        self.since_s = self._moved_s = self._time()

    def end(self, _task: object) -> None:
        """The answer is written."""
        self.is_busy, self._body_bytes = False, 0
        self.since_s = self._moved_s = self._time()

    @property
    def is_idle(self) -> bool:
        """Whether it is between two requests."""
        return not self.is_busy and not self._has_begun

    def drop(self) -> None:
        """End the connection now."""
        self.listener.forget(self)
        if self.transport is not None:
            self.transport.abort()
        elif self.task is not None:
            self.task.cancel()

    def expire(self) -> None:
        """End a connection whose time is up."""
        is_secured = self.secured is not None and self.transport is not None
        if is_secured and self.is_idle and not self._unsent:
            # The carrier may still be sending the end of the last answer to a slow client.
            self.listener.forget(self)
            cast("asyncio.Transport", self.transport).close()
        else:
            self.drop()

    def is_late(self, now_s: float) -> bool:
        """Whether the client has used up its time."""
        if self.transport is not None and self.transport.get_extra_info("is_away"):
            self.since_s = self._moved_s = now_s  # The grace period of its link bounds this wait.
            return False
        if self._has_begun and not self.is_busy and now_s - self.since_s > REQUEST_S:
            return True
        if self.transport is None:
            return False
        unsent, before = self.transport.get_write_buffer_size(), self._unsent
        if unsent != before:
            self._unsent, self._moved_s = unsent, now_s
        if not self.is_welcome and (unsent != before or not self.cost):
            self.listener.charge(self, self._head_bytes + unsent)
        if self.is_busy and not unsent:
            if self._body is None or self._body.is_eof() or not self.transport.is_reading():
                self._moved_s = now_s  # It is the handler that takes its time.
                self._waited_s = now_s - self.since_s - self._read_s
            elif not self.patience_s:
                self._read_s = now_s - self.since_s - self._waited_s
                free_s = STALL_S if self.is_welcome else REQUEST_S
                if self._read_s > free_s + self._body_bytes / BODY_BYTES_PER_S_MIN:
                    return True
        return now_s - self._moved_s > (self.patience_s or (STALL_S if self.is_busy else IDLE_S))


class _Turns(asyncio.Lock):
    """The line of one address's newcomers."""

    slow_until_s = 0.0


class Listener:
    """Serves an aiohttp server on a TCP port. Use it from the event loop."""

    def __init__(
        self, server: web.Server, context: ssl.SSLContext | None, secure: Securing | None = None
    ) -> None:
        """With ``secure``, the context serves only the connections that the carrier refuses."""
        self.server = server
        self._secure = secure
        self.addresses: list[tuple[str, int]] = []
        self._context = context
        self._base = PLAIN_BYTES if context is None else TLS_BYTES
        self._sockets: list[socket.socket] = []
        self._visits: dict[_Visit, None] = {}
        self._waiting: dict[_Visit, None] = {}
        """Those that have a socket and nothing else yet."""
        self._strangers: dict[str, dict[_Visit, None]] = {}
        self._used = self._dropped = 0
        self._turns: WeakValueDictionary[str, _Turns] = WeakValueDictionary()
        self._pace = Pace(per_s=REQUESTS_PER_S, at_once=REQUESTS_AT_ONCE)
        self._tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._most = min(CONNECTIONS_MAX, resource.getrlimit(resource.RLIMIT_NOFILE)[0] // 2)
        server.request_handler = self._watched(server.request_handler)
        logging.getLogger("aiohttp.server").addFilter(_is_our_fault)

    async def start(self, address: str) -> None:
        """Listen at ``host:port``; OSError."""
        await self.add(address)
        self._sweep()

    async def add(self, address: str) -> None:
        """Listen at a further ``host:port``, within the same bounds; OSError."""
        loop = asyncio.get_running_loop()
        name, _, port = address.rpartition(":")
        places = await loop.getaddrinfo(
            name.strip("[]") or None, int(port), type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE
        )
        with ExitStack() as on_failure:
            made = [
                on_failure.enter_context(
                    socket.create_server(place, family=family, backlog=BACKLOG)
                )
                for family, _, _, _, place in dict.fromkeys(places)
            ]
            on_failure.pop_all()
        for listening in made:
            listening.setblocking(False)
            self._sockets.append(listening)
            self.addresses.append(listening.getsockname()[:2])
            loop.add_reader(listening.fileno(), self._accept, listening)

    async def close(self) -> None:
        """Stop listening; the server ends the connections that it has."""
        if self._timer is not None:
            self._timer.cancel()
        while self._sockets:
            with self._sockets.pop() as listening:
                asyncio.get_running_loop().remove_reader(listening.fileno())
        for task in tuple(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def adopt(self, transport: asyncio.Transport, source: str) -> None:
        """Serve HTTP on a transport that a client with a credential has opened."""
        visit = _Visit(self, source)
        visit.is_welcome = True
        self._visits[visit] = None
        transport.set_protocol(visit)
        visit.connection_made(transport)

    def takes(self, connection: socket.socket) -> bool:
        """For subclasses: whether a connection, whose first byte is there, goes elsewhere."""
        return False

    def divert(self, transport: asyncio.BaseTransport) -> asyncio.BaseProtocol | None:
        """For subclasses: another protocol than HTTP for a connection that has its TLS."""
        return None

    # --- the budget of strangers ---

    def charge(self, visit: _Visit, extra: int) -> None:
        """Count a connection as a stranger's that holds so many bytes."""
        if visit in self._visits:
            if not visit.cost:
                visit.charged_s = asyncio.get_running_loop().time()
            self._strangers.setdefault(visit.source, {})[visit] = None
            self._used += self._base + extra - visit.cost
            visit.cost = self._base + extra
            while self._used > BUDGET_BYTES * 1.25:
                self._evict(self._victim())

    def acquit(self, visit: _Visit) -> None:
        """Count a connection as a stranger's no longer."""
        if visit.cost:
            self._used, visit.cost = self._used - visit.cost, 0
            del self._strangers[visit.source][visit]
            if not self._strangers[visit.source]:
                del self._strangers[visit.source]

    def pardon(self, visit: _Visit) -> None:
        """Acquit a welcome connection, which shows that a crowd at its address was only slow."""
        if visit.cost and (turns := self._turns.get(visit.source)) is not None:
            turns.slow_until_s = 0.0
        self.acquit(visit)

    def forget(self, visit: _Visit) -> None:
        """A connection has ended, or is another protocol's."""
        self.acquit(visit)
        self._visits.pop(visit, None)
        self._waiting.pop(visit, None)

    def _victim(self) -> _Visit:
        most = max(self._strangers.values(), key=len)
        return next(iter(most))

    def _victim_for(self, source: str) -> _Visit | None:
        """Who makes room for a newcomer from this address; None: nobody yet."""
        crowd = max(self._strangers.values(), key=len)
        if len(crowd) > 1 and crowd is not self._strangers.get(source):
            return next(iter(crowd))
        due_s = asyncio.get_running_loop().time() - GRACE_S
        old = takewhile(lambda each: each.charged_s <= due_s, crowd)
        return next((each for each in old if not each.is_busy or each.since_s <= due_s), None)

    def _evict(self, visit: _Visit) -> None:
        self._dropped += 1
        visit.drop()

    def _is_crowded(self, source: str) -> bool:
        return self._context is not None and len(self._strangers.get(source, ())) >= CROWD

    def _pause_s(self, source: str, turns: _Turns) -> float:
        """Before the next TLS handshake of an address."""
        now_s, is_crowded = asyncio.get_running_loop().time(), self._is_crowded(source)
        crowd = self._strangers[source] if is_crowded else ()
        if sum(not each.is_idle and now_s - each.since_s > STALLED_S for each in crowd) >= CROWD:
            turns.slow_until_s = now_s + STALLED_FOR_S
        return STALLED_HANDSHAKE_S if now_s < turns.slow_until_s else HANDSHAKE_S * is_crowded

    async def _make_room(self, source: str) -> None:
        has_room = self._used + self._base <= BUDGET_BYTES
        if has_room and source not in self._turns and not self._is_crowded(source):
            return
        turns = self._turns.setdefault(source, _Turns())
        async with turns:
            if pause_s := self._pause_s(source, turns):
                await asyncio.sleep(pause_s)
            while self._used + self._base > BUDGET_BYTES:
                if (victim := self._victim_for(source)) is not None:
                    self._evict(victim)
                # Replacing one stalled connection by the next would be all handshakes.
                if victim is None or (victim.source == source and not victim.is_idle):
                    await asyncio.sleep(TURN_S)

    # --- connections ---

    def _sweep(self) -> None:
        loop = asyncio.get_running_loop()
        self._timer, now_s = loop.call_later(SWEEP_S, self._sweep), loop.time()
        for listening in self._sockets:
            loop.add_reader(listening.fileno(), self._accept, listening)
        for visit in [each for each in tuple(self._visits) if each.is_late(now_s)]:
            visit.expire()
        if self._dropped:
            log.warning("too many connections", port=self.addresses[0][1], dropped=self._dropped)
            self._dropped = 0

    def _accept(self, listening: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(ACCEPTED_AT_ONCE):
            try:
                connection, peer = listening.accept()
            except BlockingIOError, ConnectionAbortedError:
                return
            except OSError as error:  # Too many open files: the next sweep listens again.
                log.warning("connection not accepted", why=str(error))
                loop.remove_reader(listening.fileno())
                return
            if not self._has_place():
                self._dropped += 1
                connection.close()
                continue
            connection.setblocking(False)
            visit = _Visit(self, source_of(peer[0]))
            self._visits[visit] = self._waiting[visit] = None
            visit.task = loop.create_task(self._open(visit, connection))
            self._tasks.add(visit.task)
            visit.task.add_done_callback(self._tasks.discard)

    def _has_place(self) -> bool:
        if len(self._visits) < self._most and len(self._waiting) < WAITING_MAX:
            return True
        victim = next(iter(self._waiting), None) or (self._victim() if self._strangers else None)
        victim = victim or next((each for each in self._visits if not each.is_busy), None)
        if victim is not None:
            self._evict(victim)
        return victim is not None

    async def _open(self, visit: _Visit, connection: socket.socket) -> None:
        loop = asyncio.get_running_loop()
        try:
            if self._context is not None:
                await _readable(connection)
                if self.takes(connection):
                    self.forget(visit)
                    return
                if self._secure is not None:
                    # Not yet as a stranger: a crowd that waits for our start has not stalled.
                    await self._secure.carrier.wait_ready()
            await self._make_room(visit.source)
            self._waiting.pop(visit, None)
            visit.since_s = loop.time()
            self.charge(visit, 0)
            context = self._context
            if context is not None and self._secure is not None:
                visit.secured = SecuredTransport.of(connection, context, self._secure)
            if visit.secured is not None:
                connection, context = visit.secured.plain, None
            await loop.connect_accepted_socket(lambda: visit, connection, ssl=context)
        except BaseException as error:
            self.forget(visit)
            if visit.secured is not None:
                visit.secured.release(0.0)
            connection.close()
            if not isinstance(error, OSError):  # ssl.SSLError is one.
                raise
            log.debug("handshake failed", why=str(error))
        finally:
            visit.task = None

    def _watched(self, handler: Handler) -> Handler:
        async def handle(request: web.BaseRequest) -> web.StreamResponse:
            visit, task = _visit_of(request), asyncio.current_task()
            if visit is None or visit.listener is not self or task is None:
                return await handler(request)
            visit.begin(request)
            task.add_done_callback(visit.end)  # The task also writes the answer.
            response = await handler(request)
            if not visit.is_welcome and not (request.path == "/healthz" and response.status < 400):
                is_allowed = self._pace.allows(visit.source, asyncio.get_running_loop().time())
                if not is_allowed and request.content.is_eof():
                    await asyncio.sleep(SLOWED_S)
            return response

        return handle


async def _readable(connection: socket.socket) -> None:
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection.fileno(), readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(connection.fileno())


def _is_our_fault(record: logging.LogRecord) -> bool:
    """What is no HTTP gets its 400; aiohttp would also log a traceback."""
    faults = (HttpProcessingError, web.RequestPayloadError)
    return not (record.exc_info and isinstance(record.exc_info[1], faults))
