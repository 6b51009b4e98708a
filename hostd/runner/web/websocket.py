"""The server's side of a WebSocket (RFC 6455), for ASGI apps."""

import asyncio

from hostd.runner import websocket_frames as frames
from hostd.runner.web import http1
from hostd.runner.web.asgi import ClientGone, phrase, scope_of
from hostd.runner.websocket_frames import BINARY, CLOSE, CONTINUATION, PING, PONG, TEXT

MESSAGE_BYTES_MAX = 16 * 2**20
NORMAL, PROTOCOL_ERROR, TOO_LARGE, FAILED, ABNORMAL = 1000, 1002, 1009, 1011, 1006


class Closed(Exception):
    """The connection ends, with this code."""

    def __init__(self, code, reason=""):
        Exception.__init__(self, reason)
        self.code = code
        self.reason = reason


class WebSocket:
    """One WebSocket between the daemon and the app."""

    def __init__(self, request, reader, writer):
        self._reader = reader
        self._writer = writer
        self._key = request.header(b"sec-websocket-key")
        self._state = "new"
        """new, connecting (the app knows), open, closed."""
        self._connects = True
        self.scope = scope_of(request, "websocket")
        scheme = request.header(b"x-forwarded-proto")
        self.scope["scheme"] = "wss" if scheme == b"https" else "ws"
        offered = request.header(b"sec-websocket-protocol").decode("latin-1")
        self.scope["subprotocols"] = [name.strip() for name in offered.split(",") if name.strip()]

    async def run(self, app):
        """Call the app; when it ends, so does the connection."""
        code = NORMAL
        try:
            await app(self.scope, self._receive, self._send)
        except BaseException as error:
            if self._state == "closed" and isinstance(error, Exception):
                return  # What an app does after the end is its way to notice it.
            code = FAILED
            raise
        finally:
            if self._state == "new":
                self._refuse(500 if code == FAILED else 403)
            elif self._state == "open":
                self._close(code, "")

    def _refuse(self, status):
        self._state = "closed"
        head = http1.ResponseHead(status, phrase(status), [(b"content-length", b"0")], True)
        self._writer.write(head.data)

    def _close(self, code, reason):
        self._state = "closed"
        self._frame(CLOSE, code.to_bytes(2, "big") + reason.encode()[:123])

    async def _receive(self):
        if self._connects:
            self._connects = False
            return {"type": "websocket.connect"}
        try:
            if self._state == "closed":
                raise Closed(ABNORMAL)
            kind, data = await self._message()
        except Closed as end:
            if self._state == "open":
                self._close(end.code if end.code != ABNORMAL else NORMAL, end.reason)
            self._state = "closed"
            return {"type": "websocket.disconnect", "code": end.code, "reason": end.reason}
        except (asyncio.IncompleteReadError, ConnectionError):
            self._state = "closed"
            return {"type": "websocket.disconnect", "code": ABNORMAL, "reason": ""}
        if kind == TEXT:
            return {"type": "websocket.receive", "text": data.decode("utf-8", "replace")}
        return {"type": "websocket.receive", "bytes": data}

    async def _message(self):
        """The next whole message; answers pings on the way."""
        kind, parts, size = 0, [], 0
        while True:
            is_last, opcode, data = await self._read_frame()
            if opcode == CLOSE:
                code = int.from_bytes(data[:2], "big") if len(data) >= 2 else 1005
                raise Closed(code, data[2:].decode("utf-8", "replace"))
            if opcode == PING:
                self._frame(PONG, data)
                continue
            if opcode == PONG:
                continue
            if (opcode == CONTINUATION) != bool(kind):
                raise Closed(PROTOCOL_ERROR, "frames out of order")
            kind = kind or opcode
            parts.append(data)
            size += len(data)
            if size > MESSAGE_BYTES_MAX:
                raise Closed(TOO_LARGE, "message too large")
            if is_last:
                return kind, b"".join(parts)

    async def _read_frame(self):
        head = await self._reader.readexactly(2)
        head += await self._reader.readexactly(frames.head_bytes(head[1]) - 2)
        length = frames.payload_bytes(head)
        if length > MESSAGE_BYTES_MAX:
            raise Closed(TOO_LARGE, "message too large")
        data = await self._reader.readexactly(length)
        if head[1] & frames.MASKED:
            data = frames.unmasked(data, head[-frames.KEY_BYTES :])
        return bool(head[0] & frames.LAST), head[0] & frames.KIND, data

    def _frame(self, opcode, data):
        self._writer.write(frames.frame_head(opcode, len(data)) + data)

    async def _send(self, message):
        kind = message["type"]
        if self._writer.is_closing():
            raise ClientGone("the client has gone")
        if kind == "websocket.accept" and self._state == "new":
            self._accept(message)
        elif kind == "websocket.close" and self._state == "new":
            self._refuse(403)
        elif kind == "websocket.close" and self._state == "open":
            self._close(message.get("code", NORMAL), message.get("reason") or "")
        elif kind == "websocket.send" and self._state == "open":
            text = message.get("text")
            if text is not None:
                self._frame(TEXT, text.encode())
            else:
                self._frame(BINARY, bytes(message["bytes"]))
        elif kind == "websocket.send" and self._state == "closed":
            raise ClientGone("the client has gone")
        elif kind != "websocket.close":
            raise RuntimeError("%s was sent to a WebSocket that is %s" % (kind, self._state))
        await self._writer.drain()

    def _accept(self, message):
        accepted = frames.accept_value(self._key)
        lines = [b"HTTP/1.1 101 Switching Protocols", b"upgrade: websocket", b"connection: upgrade"]
        lines.append(b"sec-websocket-accept: " + accepted)
        if message.get("subprotocol"):
            lines.append(b"sec-websocket-protocol: " + message["subprotocol"].encode("latin-1"))
        for name, value in message.get("headers", ()):
            lines.append(bytes(name) + b": " + bytes(value))
        if any(b"\r" in line or b"\n" in line for line in lines):
            raise ValueError("a header has a line break")
        self._writer.write(b"\r\n".join(lines) + b"\r\n\r\n")
        self._state = "open"
