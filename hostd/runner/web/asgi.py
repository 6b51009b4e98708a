"""An ASGI server for one connection per request (asgi.readthedocs.io, version 3).

Lifespan: the app's startup runs before the first request and its shutdown when the container ends,
both in the task of ``_lifespan``. The event loop cancels that task at the end; the cancellation
arrives where the app waits for its next message, and is that message.
"""

import asyncio
import traceback
from http import HTTPStatus

from hostd.runner.web import SOCKET, http1

VERSIONS = {"version": "3.0", "spec_version": "2.4"}
LIFESPAN_TIMEOUT_S = 300


class ClientGone(ConnectionResetError):
    """Nobody waits for this response; the specification wants an OSError."""


class ASGI:
    """Answers requests with an ASGI app."""

    def __init__(self, app):
        if not callable(app):
            raise TypeError("an ASGI app is callable, this is a %s" % type(app).__name__)
        self._app = app
        self._state = {}
        self._started = None
        self._lifespan_task = None

    async def __call__(self, key, request=b"", send_part=None):
        """Serve the request that the daemon knows by this key.

        A small one comes whole; ``send_part`` then takes a small response.
        """
        if self._started is None or not self._started.done():
            await self._start()
        self._started.result()
        if request:
            from hostd.runner.web.small import SmallHTTP

            exchange = SmallHTTP(request, key, send_part)
            exchange.scope["state"] = self._state.copy()
            try:
                await exchange.run(self._app)
            finally:
                exchange.close()
            return
        reader, writer = await asyncio.open_unix_connection(SOCKET, limit=http1.HEAD_BYTES_MAX)
        try:
            writer.write(key.encode())
            request = http1.Request(await reader.readuntil(b"\r\n\r\n"))
            if request.header(b"upgrade").lower() == b"websocket":
                from hostd.runner.web.websocket import WebSocket

                exchange = WebSocket(request, reader, writer)
            else:
                exchange = HTTP(request, reader, writer)
            scope = exchange.scope
            scope["state"] = self._state.copy()
            await exchange.run(self._app)
        finally:
            writer.close()

    # --- lifespan -----------------------------------------------------------------------------

    async def _start(self):
        """Let the app start, once; an app that knows no lifespan has started."""
        if self._started is None:
            loop = asyncio.get_running_loop()
            self._started = loop.create_future()
            self._lifespan_task = loop.create_task(self._lifespan())
        await asyncio.wait_for(asyncio.shield(self._started), LIFESPAN_TIMEOUT_S)

    async def _lifespan(self):
        started = self._started
        messages = iter(("lifespan.startup",))

        async def receive():
            for kind in messages:
                return {"type": kind}
            try:
                await asyncio.get_running_loop().create_future()
            except asyncio.CancelledError:
                return {"type": "lifespan.shutdown"}

        async def send(message):
            kind = message["type"]
            if started.done():
                return
            if kind == "lifespan.startup.complete":
                started.set_result(None)
            elif kind == "lifespan.startup.failed":
                text = "the web app did not start: %s" % message.get("message", "")
                started.set_exception(RuntimeError(text))

        scope = {"type": "lifespan", "asgi": VERSIONS, "state": self._state}
        try:
            await self._app(scope, receive, send)
        except Exception:
            # Apps without lifespan raise here; the specification says to go on.
            if started.done():
                traceback.print_exc()
        finally:
            if not started.done():
                started.set_result(None)


def scope_of(request, kind):
    """What HTTP and WebSocket requests have in common."""
    host, _, port = request.header(b"host").decode("latin-1").partition(":")
    peer = request.header(b"x-forwarded-for").decode("latin-1").rpartition(",")[2].strip()
    return {
        "type": kind,
        "asgi": VERSIONS,
        "http_version": "1.1",
        "path": request.prefix + request.path,
        # As received, without the prefix: apps that route by it, as Datasette does, know no prefix.
        "raw_path": request.raw_path,
        "root_path": request.prefix,
        "query_string": request.query,
        "headers": request.headers,
        "client": (peer, 0) if peer else None,
        "server": (host, int(port) if port.isdigit() else None),
        "extensions": {},
    }


class HTTP:
    """One HTTP request and its response."""

    def __init__(self, request, reader, writer):
        self._reader = reader
        self._writer = writer
        self._is_chunked = request.is_chunked
        self._left = request.length
        self._is_read = not self._is_chunked and not self._left
        self._gives_body = False
        self._method = request.method
        self._waiting = None
        """Of the response's first message until its first piece of body."""
        self._head = None
        self._is_over = False
        self._is_gone = False
        self.scope = scope_of(request, "http")
        self.scope["method"] = request.method
        scheme = request.header(b"x-forwarded-proto").decode("latin-1")
        self.scope["scheme"] = scheme or "http"

    async def run(self, app):
        """Call the app; a failure before the response is answered with status 500."""
        try:
            await app(self.scope, self._receive, self._send)
            if not self._is_over:
                raise RuntimeError("the web app returned without a whole response")
        except BaseException as error:
            if isinstance(error, Exception):
                if self._is_gone:
                    return  # Frameworks turn ClientGone into errors of their own.
                if self._head is None:
                    await self._fail()
            raise

    async def _fail(self):
        head = http1.ResponseHead(500, "Internal Server Error", [(b"content-length", b"21")], True)
        self._head = head
        self._writer.write(head.data + head.piece(b"Internal Server Error"))
        await self._writer.drain()

    async def _receive(self):
        if self._gives_body and self._is_read:
            # Nothing more comes from a client but its end.
            if not self._is_over:
                await self._reader.read(1)
                self._is_gone = True
            return {"type": "http.disconnect"}
        self._gives_body = True
        if self._is_read:
            return {"type": "http.request", "body": b"", "more_body": False}
        try:
            body = await self._read()
        except (asyncio.IncompleteReadError, ConnectionError):
            self._is_read = self._is_gone = True
            return {"type": "http.disconnect"}
        return {"type": "http.request", "body": body, "more_body": not self._is_read}

    async def _read(self):
        """The next piece of the body; notes when it was the last one."""
        if self._is_chunked:
            size = int((await self._reader.readline()).split(b";")[0], 16)
            data = (await self._reader.readexactly(size + 2))[:-2]
            self._is_read = size == 0
            return data
        data = await self._reader.read(min(self._left, http1.CHUNK_BYTES))
        if not data:
            raise ConnectionResetError("the client has gone")
        self._left -= len(data)
        self._is_read = self._left == 0
        return data

    async def _send(self, message):
        kind = message["type"]
        if kind == "http.response.start":
            if self._waiting is not None or self._head is not None:
                raise RuntimeError("http.response.start was sent twice")
            self._waiting = message
            return
        if kind != "http.response.body":
            raise RuntimeError("%s was sent in the place of a response" % kind)
        if self._is_over:
            raise RuntimeError("the response is complete already")
        data = bytes(message.get("body", b""))
        more = message.get("more_body", False)
        first = b""
        if self._head is None:
            if self._waiting is None:
                raise RuntimeError("http.response.body came before http.response.start")
            first = self._begin(data, more)
        head = self._head
        end = b"" if more else head.end
        self._is_over = not more
        try:
            self._writer.write(first + head.piece(data) + end)
            await self._writer.drain()
        except ConnectionError:
            self._is_gone = True
        if self._is_gone or self._writer.is_closing():
            self._is_gone = True
            raise ClientGone("the client has gone")

    def _begin(self, data, more):
        status = self._waiting["status"]
        headers = [(bytes(name), bytes(value)) for name, value in self._waiting.get("headers", ())]
        if not more and not any(name.lower() == b"content-length" for name, _ in headers):
            headers.append((b"content-length", b"%d" % len(data)))
        self._head = http1.ResponseHead(status, phrase(status), headers, self._method != "HEAD")
        return self._head.data


_PHRASES = {status.value: status.phrase for status in HTTPStatus}


def phrase(status):
    """The words of a status."""
    return _PHRASES.get(status, "")
