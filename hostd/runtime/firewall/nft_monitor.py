"""The kernel's notifications about changes of nft tables, as ``nft monitor`` reads them.

They are queued before the call that made the change returns. Every message about a table or its
chains, rules, sets and elements has the table's name as its first attribute, and a message with
the new generation ends each transaction (``linux/netfilter/nf_tables.h``).
"""

from __future__ import annotations

import errno
import socket
from dataclasses import dataclass

from hostd.runtime.network.rtnetlink import read_attributes, split_messages

BUFFER_BYTES = 16 << 20
"""For notifications that wait: the elements of a thousand containers with long lists."""
READS_MAX = 10_000
"""Datagrams of one ``read``, which must return while another program fills a huge set."""

_NETLINK_NETFILTER = 12
_GROUP_NFTABLES = 7
_NEW_GENERATION = 15
_TABLE_NAME = 1
_HEAD_BYTES = 4
_SO_RCVBUFFORCE = 33


@dataclass(frozen=True, slots=True)
class Changes:
    """What happened since the last look."""

    transactions: list[set[str]]
    """For each, the names of the tables that it changed."""
    is_whole: bool
    """False when the kernel had no room for some notifications."""


class NftMonitor:
    """A subscription in the network namespace in which it was made. For one thread at a time."""

    def __init__(self) -> None:
        kind = socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK
        self._socket = socket.socket(socket.AF_NETLINK, kind, _NETLINK_NETFILTER)
        self._tables: set[str] = set()
        try:
            self._socket.bind((0, 1 << (_GROUP_NFTABLES - 1)))
            try:
                self._socket.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, BUFFER_BYTES)
            except PermissionError:  # In a user namespace.
                self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)
        except OSError:
            self._socket.close()
            raise

    def fileno(self) -> int:
        """Readable when there are changes."""
        return self._socket.fileno()

    def close(self) -> None:
        """End the subscription."""
        self._socket.close()

    def read(self) -> Changes:
        """The transactions that have ended since the last call; does not wait."""
        transactions, is_whole = [], True
        for _ in range(READS_MAX):
            try:
                packet = self._socket.recv(1 << 16)
            except BlockingIOError:
                break
            except OSError as error:
                if error.errno != errno.ENOBUFS:
                    raise
                is_whole = False
                continue
            for kind, _, body in split_messages(packet):
                if kind & 0xFF == _NEW_GENERATION:
                    transactions.append(self._tables)
                    self._tables = set()
                else:
                    name = read_attributes(body[_HEAD_BYTES:]).get(_TABLE_NAME, b"")
                    self._tables.add(name.rstrip(b"\0").decode("utf-8", "replace"))
        return Changes(transactions, is_whole)
