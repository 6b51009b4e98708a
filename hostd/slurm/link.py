"""A connection between srun and the supervisor of one node of a job.

Both ends prove that they have the job's key, and each message has a MAC and a number. Nothing is
encrypted. A supervisor listens on the first free one of some ports that follow from the key.
"""

from __future__ import annotations

import _socket
import contextlib
import errno
import os
import threading
import time

# Those of hashlib and hmac, whose own import loads OpenSSL: a seventh of the start of srun.
from _blake2 import blake2b
from _operator import _compare_digest
from json import dumps, loads

from hostd.slurm import CommandError

TYPE_CHECKING = False
if TYPE_CHECKING:
    import socket

    from hostd.slurm.client import Record

PORTS = range(61_000, 65_536)
"""Above those that Linux gives out by itself."""
CANDIDATES = 8
GREETING_TIMEOUT_S = 10.0
CONNECT_PATIENCE_S = 60.0
"""For a supervisor that has not started yet."""
TAG_BYTES = 16
KEEPALIVE = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 30, "TCP_KEEPCNT": 60}
"""Half an hour: as long as hostd waits for a silent host at most."""


def _tag(key: bytes, *parts: bytes) -> bytes:
    return blake2b(b"".join(parts), key=key, digest_size=TAG_BYTES).digest()


def _node_key(key: str, rank: int) -> bytes:
    return blake2b(f"{key} {rank}".encode(), digest_size=32).digest()


def _ports(node_key: bytes) -> list[int]:
    tags = (_tag(node_key, b"port", bytes([n])) for n in range(CANDIDATES))
    return [PORTS[int.from_bytes(each, "big") % len(PORTS)] for each in tags]


class Link:
    """Messages are a record and bytes. Any thread may send, and one receives."""

    def __init__(self, connection: _socket.socket, key: str, rank: int, *, is_server: bool) -> None:
        """Greets the other end; OSError, and the connection is closed, if it lacks the key."""
        self._socket = connection
        self._sending = threading.Lock()
        self._sent = self._received = 0
        try:
            connection.settimeout(GREETING_TIMEOUT_S)
            self._send_key, self._receive_key = self._greet(_node_key(key, rank), is_server)
        except OSError:
            self.close()
            raise
        connection.settimeout(None)
        connection.setsockopt(_socket.IPPROTO_TCP, _socket.TCP_NODELAY, 1)
        connection.setsockopt(_socket.SOL_SOCKET, _socket.SO_KEEPALIVE, 1)
        for name, value in KEEPALIVE.items():
            connection.setsockopt(_socket.IPPROTO_TCP, getattr(_socket, name), value)

    def _greet(self, key: bytes, is_server: bool) -> tuple[bytes, bytes]:
        """The server speaks first, so a program that has the port by chance is sent nothing."""
        own = os.urandom(TAG_BYTES)
        if is_server:
            self._socket.sendall(own + _tag(key, b"server", own))
        theirs = self._read(TAG_BYTES)
        self._check(
            _tag(key, b"client", own, theirs) if is_server else _tag(key, b"server", theirs)
        )
        if not is_server:
            self._socket.sendall(own + _tag(key, b"client", theirs, own))
        sides = (b"down", b"up") if is_server else (b"up", b"down")
        return _tag(key, sides[0], own, theirs), _tag(key, sides[1], theirs, own)

    def _read(self, count: int) -> bytes:
        pieces = []
        while count:
            if not (piece := self._socket.recv(count)):
                raise ConnectionError("the connection has ended")
            pieces.append(piece)
            count -= len(piece)
        return b"".join(pieces)

    def _check(self, tag: bytes) -> None:
        if not _compare_digest(self._read(TAG_BYTES), tag):
            raise ConnectionError("the other end does not have the job's key")

    def send(self, record: Record, data: bytes = b"") -> None:
        """Blocks while the other end does not read; a lost one shows in ``receive``."""
        body = dumps(record).encode() + b"\n" + data
        with self._sending, contextlib.suppress(OSError):
            self._sent += 1
            tag = _tag(self._send_key, self._sent.to_bytes(8, "big"), body)
            self._socket.sendall(len(body).to_bytes(3, "big") + body + tag)

    def receive(self) -> tuple[Record, bytes]:
        """The next message; OSError at the end."""
        body = self._read(int.from_bytes(self._read(3), "big"))
        self._received += 1
        self._check(_tag(self._receive_key, self._received.to_bytes(8, "big"), body))
        head, _, data = body.partition(b"\n")
        return loads(head), data

    def close(self) -> None:
        """Not while another thread receives."""
        self._socket.close()


def listen(address: str, key: str, rank: int) -> socket.socket:
    """The supervisor's socket."""
    import socket

    for port in _ports(_node_key(key, rank)):
        try:
            return socket.create_server((address, port), backlog=256)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
    raise OSError(errno.EADDRINUSE, "all ports for srun are taken")


def connect(job: Record, rank: int) -> Link:
    """To a node of a job, whose record has ``key`` and ``nodes``."""
    name, address = job["nodes"][rank]
    deadline_s, why = time.monotonic() + CONNECT_PATIENCE_S, ""
    while time.monotonic() < deadline_s:
        for port in _ports(_node_key(job["key"], rank)):
            connection = _socket.socket()
            try:
                connection.settimeout(5)
                connection.connect((address.encode(), port))
                return Link(connection, job["key"], rank, is_server=False)
            except OSError as error:
                connection.close()
                why = error.strerror or str(error)
        time.sleep(0.02)
    raise CommandError(
        f"Unable to reach the job on {name} ({address}): {why}",
        hint=f"hosts must reach each other on the TCP ports from {PORTS[0]} up",
    )
