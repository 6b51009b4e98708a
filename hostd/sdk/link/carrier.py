"""The TCP connection that carries a link for a while: its handshake, and I/O that never blocks."""

from __future__ import annotations

import socket
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.sdk.websocket import HandshakeRefused, parse_head, read_head
from hostd.shared.link_protocol import PATH, RECEIVED_HEADER, UPGRADE

if TYPE_CHECKING:
    from collections.abc import Callable

READ_BYTES, BULK_READ_BYTES = 64 * 1024, 256 * 1024
"""The allocator asks the kernel for the larger buffer, which pays off only during a transfer."""


class Carrier:
    """A connection after its handshake. Its link's lock guards it."""

    def __init__(
        self,
        sock: socket.socket,
        host: str,
        headers: dict[str, str],
        check: Callable[[dict[str, str]], None] | None = None,
    ) -> None:
        """Shake hands within the socket's timeout. A failure closes the socket.

        ``check`` gets the headers of any answer, and may reject the host by raising.

        Raises:
            OSError: the connection broke, or the host did not answer.
            HandshakeRefused: the host answered with an HTTP error.
        """
        fields = {"Host": host, "Upgrade": UPGRADE, "Connection": "Upgrade", **headers}
        lines = [f"GET {PATH} HTTP/1.1", *(f"{name}: {value}" for name, value in fields.items())]
        try:
            sock.sendall("\r\n".join((*lines, "\r\n")).encode("latin-1"))
            head, rest = read_head(sock)
            status, fields = parse_head(head)
            if check is not None:
                check(fields)
            position = fields.get(RECEIVED_HEADER.lower(), "")
            if status != 101 or not position.isdecimal():
                raise HandshakeRefused(status, rest)
            sock.settimeout(0)
            self._encrypt: Callable[[bytes], bytes] = getattr(sock, "encrypt", bytes)
            self._decrypt: Callable[[bytes], bytes] = getattr(sock, "decrypt", bytes)
            self.first_bytes = rest + self._decrypt(b"")
        except BaseException:
            sock.close()
            raise
        self.sock = sock
        self.position = int(position)
        """How many bytes of the link the host has received."""
        self.backlog: deque[memoryview] = deque()
        self.has_reader = False
        """Somebody waits for the socket to become readable, so nobody else may empty it."""
        self.watchers = 0
        self.is_shut = False
        self._read_bytes = READ_BYTES

    def write(self, data: bytes) -> None:
        """Send data, and keep in the backlog what the socket does not take."""
        if data:
            self.backlog.append(memoryview(self._encrypt(data)))
        try:
            while self.backlog:
                count = socket.socket.send(self.sock, first := self.backlog[0])
                if count < len(first):
                    self.backlog[0] = first[count:]
                    return
                self.backlog.popleft()
        except BlockingIOError:
            return
        except OSError:
            self.backlog.clear()  # The reader finds the break, after what has arrived before it.
            with suppress(OSError):
                self.sock.shutdown(socket.SHUT_WR)

    def read(self) -> bytes | None:
        """Return the bytes that have arrived, or None. A part of a TLS record gives empty bytes.

        Raises:
            OSError: the connection has ended.
        """
        try:
            data = socket.socket.recv(self.sock, self._read_bytes)
        except BlockingIOError:
            return None
        if not data:
            raise ConnectionResetError("the connection was closed")
        self._read_bytes = BULK_READ_BYTES if len(data) >= READ_BYTES else READ_BYTES
        return self._decrypt(data)

    def shut(self) -> None:
        """End the connection. The descriptor stays open for as long as somebody watches it."""
        self.is_shut = True
        with suppress(OSError):
            self.sock.shutdown(socket.SHUT_RDWR)
        if not self.watchers:
            self.sock.close()
