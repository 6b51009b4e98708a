"""The DNS messages of a filter of names: IPv4 addresses, over UDP. dnspython encodes them.

No message is passed on. Queries and answers are written anew, so nothing but an allowed name
leaves a sandbox this way, and every answer fits into one datagram.
"""

from __future__ import annotations

import asyncio
import contextlib
import re
import socket
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address

import dns.exception
import dns.flags
import dns.message
import dns.rcode
import dns.rrset
from dns.rdataclass import IN
from dns.rdatatype import A

NOERROR, SERVFAIL, NXDOMAIN = dns.rcode.NOERROR, dns.rcode.SERVFAIL, dns.rcode.NXDOMAIN
MESSAGE_BYTES_MAX = 1_232
"""What passes every network without fragments."""
ADDRESSES_MAX = 15
"""Of one answer: with the longest name that is within the 512 bytes which every client takes."""
TTL_S = 30
SERVER_TIMEOUT_S = 2.0
"""The C library waits 5 s: enough for a second server."""

_LABEL = re.compile(rb"[A-Za-z0-9_-]{1,63}")


@dataclass(frozen=True, slots=True)
class Query:
    """What a client asks."""

    id: int
    name: str
    """In lower case."""
    question: dns.rrset.RRset
    """Name, type and class as they came."""

    @classmethod
    def parse(cls, data: bytes) -> Query | None:
        """Read a datagram; None: it asks about no host name."""
        try:
            message = dns.message.from_wire(data, question_only=True)
        except dns.exception.DNSException:
            return None
        if len(message.question) != 1:
            return None
        labels = message.question[0].name.labels[:-1]  # The last one is the root's, and empty.
        if not all(map(_LABEL.fullmatch, labels)):
            return None
        return cls(message.id, b".".join(labels).decode().lower(), message.question[0])

    @property
    def wants_ipv4(self) -> bool:
        """Whether it is for A records."""
        return (self.question.rdtype, self.question.rdclass) == (A, IN)

    def answer(self, code: dns.rcode.Rcode, addresses: Sequence[IPv4Address] = ()) -> bytes:
        """The datagram for the client."""
        message = dns.message.Message(self.id)
        message.flags = dns.flags.QR | dns.flags.RD | dns.flags.RA
        message.set_rcode(code)
        message.question.append(self.question)
        if addresses:
            texts = [str(address) for address in addresses]
            message.answer.append(dns.rrset.from_text_list(self.question.name, TTL_S, IN, A, texts))
        return message.to_wire(want_shuffle=False)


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


async def resolve(name: str, servers: Iterable[str]) -> tuple[dns.rcode.Rcode, list[IPv4Address]]:
    """Response code and addresses from the first server that knows."""
    for server in servers:
        with contextlib.suppress(OSError, dns.exception.DNSException):
            code, addresses = await _ask(server, name)
            if code in (NOERROR, NXDOMAIN):
                return code, addresses[:ADDRESSES_MAX]
    return SERVFAIL, []


async def _ask(server: str, name: str) -> tuple[dns.rcode.Rcode, list[IPv4Address]]:
    asked = dns.message.make_query(name, A, use_edns=0, payload=MESSAGE_BYTES_MAX)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        sock.setblocking(False)
        sock.connect((server, 53))
        sock.send(asked.to_wire())
        async with asyncio.timeout(SERVER_TIMEOUT_S):
            data, _ = await receive(sock)
    reply = dns.message.from_wire(data)
    if not asked.is_response(reply):
        return SERVFAIL, []
    # The answer has aliases (CNAME), and the addresses that they lead to.
    found = (each for each in reply.answer if (each.rdtype, each.rdclass) == (A, IN))
    return reply.rcode(), [IPv4Address(record.address) for each in found for record in each]
