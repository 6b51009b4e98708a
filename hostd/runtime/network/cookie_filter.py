"""Removes the web UI's session cookie from what a client sends through a tunnel.

Browsers send a host's cookies to all of its ports (RFC 6265 §8.5), and the server behind a tunnel
is some user's program. A tunnel carries any protocol, so nothing here parses HTTP/1: the cookie is
recognized by its name and the fixed beginning of its value. Only HTTP/2, which compresses headers,
is decoded, and only where the TLS handshake has chosen it.
"""

from __future__ import annotations

import re
import struct
from typing import Protocol

import hpack

COOKIE = "__Host-hostd"
"""The prefix makes browsers refuse it with a domain, without Secure, or for a part of the paths."""
_BEGINNING = COOKIE.encode() + b"=WyJzZXNzaW9uIi"
"""The value is the base64 of a JSON array that begins with ``"session",``."""
_REST = re.compile(rb"[\w.-]*(;?)")
_WHOLE = re.compile(re.escape(COOKIE.encode()) + rb"=[^;]*(; ?|$)")

_PREFACE_BYTES, _FRAME_HEADER_BYTES = 24, 9
_HEADERS, _CONTINUATION = 0x1, 0x9
_END_HEADERS, _PADDED, _PRIORITY = 0x04, 0x08, 0x20
_PRIORITY_BYTES = 5
_FRAGMENT_BYTES = 16_000
"""Every server takes frames of 16,384 bytes."""
HEADER_BYTES_MAX = 128 * 1024
"""Of one request, compressed or not, and of the client's compression table."""


class CookieFilter(Protocol):
    """Filters one connection's bytes from the client to the server."""

    def feed(self, data: bytes) -> bytes:
        """Return what may be passed on of the next bytes; ValueError ends the connection."""


class PlainFilter:
    """Overwrites the cookie with spaces. No byte is held back, added or removed.

    If a read ends within the cookie's fixed beginning, that part has passed when the rest is
    recognized. It contains no secret.
    """

    def __init__(self) -> None:
        self._tail = b""
        self._is_in_value = False

    def feed(self, data: bytes) -> bytes:
        """See ``CookieFilter``."""
        passed, seen = len(self._tail), self._tail + data
        self._tail = seen[-(len(_BEGINNING) - 1) :]
        if not self._is_in_value and _BEGINNING not in seen:
            return data
        blanked = bytearray(seen)
        position = self._blank(blanked, passed, passed) if self._is_in_value else 0
        while (start := seen.find(_BEGINNING, position)) >= 0:
            position = self._blank(blanked, start, start + len(_BEGINNING))
        return bytes(blanked[passed:])

    def _blank(self, data: bytearray, start: int, within_value: int) -> int:
        rest = _REST.match(data, within_value)
        assert rest is not None, "the pattern matches the empty text"
        end = rest.end()
        self._is_in_value = end == len(data) and not rest[1]
        data[start:end] = b" " * (end - start)
        return end


class HTTP2Filter:
    """Encodes each block of headers again without the cookie; other frames pass as they come."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._passing_bytes = _PREFACE_BYTES
        self._first: tuple[int, int, bytes] | None = None
        """The flags, stream and priority of the HEADERS frame whose block is being collected."""
        self._block = bytearray()
        self._decoder = hpack.Decoder(HEADER_BYTES_MAX)
        self._decoder.max_allowed_table_size = HEADER_BYTES_MAX
        self._encoder = hpack.Encoder()
        self._encoder.header_table_size = 0  # So the server's setting for it need not be known.

    def feed(self, data: bytes) -> bytes:
        """See ``CookieFilter``."""
        buffer, passed = self._buffer, bytearray()
        buffer += data
        while buffer:
            if self._passing_bytes:
                size = min(self._passing_bytes, len(buffer))
                passed += buffer[:size]
                del buffer[:size]
                self._passing_bytes -= size
                continue
            if len(buffer) < _FRAME_HEADER_BYTES:
                break
            size = _FRAME_HEADER_BYTES + int.from_bytes(buffer[:3])
            kind, flags, stream = struct.unpack_from("!BBI", buffer, 3)
            if (kind == _CONTINUATION) != (self._first is not None):
                raise ValueError("a block of HTTP/2 headers is interrupted")
            if kind not in (_HEADERS, _CONTINUATION):
                self._passing_bytes = size
                continue
            if len(self._block) + size > HEADER_BYTES_MAX:
                raise ValueError("the HTTP/2 headers are too large")
            if len(buffer) < size:
                break
            self._collect(flags, stream, bytes(buffer[_FRAME_HEADER_BYTES:size]))
            del buffer[:size]
            if flags & _END_HEADERS:
                passed += self._without_cookie()
        return bytes(passed)

    def _collect(self, flags: int, stream: int, payload: bytes) -> None:
        if self._first is None:
            if flags & _PADDED and payload:
                payload = payload[1 : max(len(payload) - payload[0], 0)]
            priority = payload[:_PRIORITY_BYTES] if flags & _PRIORITY else b""
            self._first = flags & ~(_PADDED | _END_HEADERS), stream, priority
            payload = payload[len(priority) :]
        self._block += payload

    def _without_cookie(self) -> bytes:
        assert self._first is not None, "a HEADERS frame came first"
        try:
            headers = list(self._decoder.decode(bytes(self._block), raw=True))
        except hpack.HPACKError as error:
            raise ValueError(f"the HTTP/2 headers cannot be decoded: {error}") from error
        kept: list[tuple[bytes, bytes]] = []
        for name, value in headers:
            if name != b"cookie":
                kept.append((name, value))
            elif others := _WHOLE.sub(b"", value).rstrip(b"; "):
                kept.append((name, others))
        (flags, stream, priority), self._first, self._block = self._first, None, bytearray()
        return _frames(priority + self._encoder.encode(kept, huffman=False), flags, stream)


def _frames(block: bytes, flags: int, stream: int) -> bytes:
    frames, kind = bytearray(), _HEADERS
    for start in range(0, max(len(block), 1), _FRAGMENT_BYTES):
        fragment = block[start : start + _FRAGMENT_BYTES]
        flags |= _END_HEADERS if start + _FRAGMENT_BYTES >= len(block) else 0
        frames += len(fragment).to_bytes(3) + struct.pack("!BBI", kind, flags, stream) + fragment
        kind, flags = _CONTINUATION, 0
    return bytes(frames)
