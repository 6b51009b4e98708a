"""As much of DNS (RFC 1035) as a filter of names needs: IPv4 addresses, over UDP.

No message is passed on. Queries and answers are written anew, so nothing but an allowed name
leaves a sandbox this way, and every answer fits into one datagram.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import secrets
import socket
import struct
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address

NOERROR, SERVFAIL, NXDOMAIN = 0, 2, 3
MESSAGE_BYTES_MAX = 1_232
"""What passes every network without fragments."""
ADDRESSES_MAX = 15
"""Of one answer: with the longest name that is within the 512 bytes which every client takes."""
NAME_BYTES_MAX = 255
TTL_S = 30
SERVER_TIMEOUT_S = 2.0
"""The C library waits 5 s: enough for a second server."""

_HEADER = struct.Struct("!2sHHHHH")
_RECORD = struct.Struct("!4sIH")
_A_IN = b"\0\1\0\1"
_RESPONSE, _RECURSION_DESIRED, _RECURSION_AVAILABLE, _CODE = 0x8000, 0x100, 0x80, 0xF
_POINTER = 0xC0
_EDNS = struct.pack("!BHHIH", 0, 41, MESSAGE_BYTES_MAX, 0, 0)  # RFC 6891.
_LABEL = re.compile(rb"[A-Za-z0-9_-]{1,63}")


@dataclass(frozen=True, slots=True)
class Query:
    """What a client asks."""

    id: bytes
    name: str
    """In lower case."""
    question: bytes
    """Name, type and class as they came."""

    @classmethod
    def parse(cls, data: bytes) -> Query | None:
        """Read a datagram; None: it asks about no host name."""
        at, labels = _HEADER.size, []
        while at < len(data) and data[at]:
            labels.append(data[at + 1 : at + 1 + data[at]])
            at += 1 + data[at]
        end = at + 1 + len(_A_IN)
        is_whole = end <= len(data) and at - _HEADER.size < NAME_BYTES_MAX
        if not is_whole or not all(map(_LABEL.fullmatch, labels)):
            return None
        return cls(data[:2], b".".join(labels).decode().lower(), data[_HEADER.size : end])

    @property
    def wants_ipv4(self) -> bool:
        """Whether it is for A records."""
        return self.question.endswith(_A_IN)

    def answer(self, code: int, addresses: Sequence[IPv4Address] = ()) -> bytes:
        """The datagram for the client."""
        flags = _RESPONSE | _RECURSION_DESIRED | _RECURSION_AVAILABLE | code
        record = bytes((_POINTER, _HEADER.size)) + _RECORD.pack(_A_IN, TTL_S, 4)
        records = b"".join(record + address.packed for address in addresses)
        return _HEADER.pack(self.id, flags, 1, len(addresses), 0, 0) + self.question + records


def is_listed(name: str, domains: Iterable[str]) -> bool:
    """Whether a list has a name: ``*.example.org`` is that domain and all below, ``*`` is any."""
    return any(
        f".{name}".endswith(each[1:]) if each.startswith("*") else name == each for each in domains
    )


async def receive(sock: socket.socket) -> tuple[bytes, tuple[str, int]]:
    """The next datagram and its sender; uvloop has no ``sock_recvfrom``."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(sock.fileno(), readable.set)
    try:
        while True:
            await readable.wait()
            readable.clear()
            with contextlib.suppress(BlockingIOError):  # Its checksum was wrong.
                return sock.recvfrom(MESSAGE_BYTES_MAX)
    finally:
        loop.remove_reader(sock.fileno())


async def resolve(query: Query, servers: Iterable[str]) -> tuple[int, list[IPv4Address]]:
    """Response code and addresses from the first server that knows."""
    for server in servers:
        with contextlib.suppress(OSError, ValueError, IndexError, struct.error):
            code, addresses = await _ask(server, query.question.lower())
            if code in (NOERROR, NXDOMAIN):
                return code, addresses[:ADDRESSES_MAX]
    return SERVFAIL, []


async def _ask(server: str, question: bytes) -> tuple[int, list[IPv4Address]]:
    asked = secrets.token_bytes(2)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect((server, 53))
        sock.send(_HEADER.pack(asked, _RECURSION_DESIRED, 1, 0, 0, 1) + question + _EDNS)
        async with asyncio.timeout(SERVER_TIMEOUT_S):
            data, _ = await receive(sock)
    answered, flags, _, count, _, _ = _HEADER.unpack_from(data)
    at, addresses = _HEADER.size + len(question), []
    if answered != asked or data[_HEADER.size : at].lower() != question:
        return SERVFAIL, []
    for _ in range(count):  # Aliases (CNAME), and the addresses that they lead to.
        while 0 < data[at] < _POINTER:
            at += 1 + data[at]
        at += 2 if data[at] else 1
        kind, _, size = _RECORD.unpack_from(data, at)
        at += _RECORD.size + size
        if kind == _A_IN:
            addresses.append(IPv4Address(data[at - size : at]))
    return flags & _CODE, addresses
