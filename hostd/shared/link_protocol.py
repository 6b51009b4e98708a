"""The protocol of a link: a byte stream between a client and a host that outlives TCP connections.

A link lies between TLS and HTTP. The TCP connection that carries it at the moment is its *carrier*.
Each side keeps what it has sent until the other side's application has consumed it. On a new
carrier both say how many bytes they have received, and send the rest again.

A frame begins with one byte for its kind and an unsigned 64-bit number:

    DATA  that many bytes of the stream follow
    ACK   the application has consumed that many bytes in all
    PING  an ACK of the client, which the host answers with an ACK
    END   the sender has closed the link; the other side confirms with END

No side has more than ``WINDOW_BYTES`` unacknowledged. Both can therefore always read their carrier,
and a slow application never looks like a dead network.

This module does no I/O. It uses only the standard library of Python 3.9.
"""

from __future__ import annotations

import struct
from collections import deque

PATH = "/api/v1/link"
UPGRADE = "hostd-link/1"
ID_HEADER = "Hostd-Link"
GRACE_HEADER = "Hostd-Link-Grace"
RECEIVED_HEADER = "Hostd-Link-Received"
EPOCH_HEADER = "Hostd-Epoch"
"""Answers to the handshake and to ``/healthz`` carry this header. It holds the lab's id, its epoch,
and one of the four states below."""
CURRENT, ISOLATED, RESTORED, FENCED = "current", "isolated", "restored", "fenced"
DATA_HEADER = "Hostd-Link-Data"
FIRST_BYTES_MAX = 4_096
"""The handshake of a new link may carry so many of the stream's first bytes, in base64."""
EXPIRED_STATUS = 409
"""The answer to a client that comes back after its grace period."""

DATA, ACK, PING, END = 1, 2, 3, 4
WINDOW_BYTES = 4 * 2**20
"""Linux lets a TCP connection have as much in flight."""
ACK_BYTES = WINDOW_BYTES // 4
PING_S = 3.0
SILENCE_S = 10.0
"""A client replaces a carrier on which nothing has arrived for this long."""
GRACE_S_MAX = 86_400.0

_HEAD = struct.Struct(">BQ")
frame_head = _HEAD.pack
END_FRAME = frame_head(END, 0)


class ProtocolError(Exception):
    """The other side has sent something that the protocol does not allow."""


class LinkState:
    """One side's buffers and positions in both directions.

    Each counter changes just before the call that changes its buffer. Python raises
    KeyboardInterrupt only after such a call, so Ctrl-C leaves the two consistent.
    """

    def __init__(self) -> None:
        self.inbox: deque[memoryview] = deque()
        self.received = 0
        self.has_ended = False
        """The other side has sent END."""
        self.is_pinged = False
        self._consumed = self._reported = 0
        self._kept: deque[memoryview] = deque()
        self._kept_from = self._acknowledged = self._sent = 0
        self._partial_head = b""
        self._data_left = 0

    @property
    def room(self) -> int:
        """The number of bytes that may be sent now."""
        return WINDOW_BYTES - self._sent + self._acknowledged

    @property
    def is_ack_due(self) -> bool:
        """Whether the other side waits for an ACK, or soon will."""
        return self.is_pinged or self._consumed - self._reported >= ACK_BYTES

    def send(self, data: memoryview) -> bytes:
        """Keep data that fits into ``room`` and will not change, and return its frame's head."""
        self._sent += (size := len(data))
        self._kept.append(data)
        return frame_head(DATA, size)

    def ack(self, kind: int = ACK) -> bytes:
        """Return the frame that reports what has been consumed."""
        self._reported, self.is_pinged = self._consumed, False
        return frame_head(kind, self._consumed)

    def consume(self, size: int) -> memoryview:
        """Take at most ``size`` bytes out of the inbox, which must not be empty."""
        first = self.inbox[0]
        if len(first) <= size:
            self._consumed += len(first)
            return self.inbox.popleft()
        self._consumed += size
        self.inbox[0] = first[size:]
        return first[:size]

    def feed(self, data: bytes) -> None:
        """Take the next bytes of the carrier.

        Raises:
            ProtocolError: they are not valid frames.
        """
        view = memoryview(self._partial_head + data)
        self._partial_head = b""
        while view and not self.has_ended:
            if self._data_left:
                piece, view = view[: self._data_left], view[self._data_left :]
                self._data_left -= (size := len(piece))
                self.received += size
                self.inbox.append(piece)
            elif len(view) < _HEAD.size:
                self._partial_head = bytes(view)
                return
            else:
                self._begin_frame(*_HEAD.unpack_from(view))
                view = view[_HEAD.size :]

    def resume(self, received: int) -> bytes:
        """Return the first frames for a new carrier, given what the other side has received.

        Raises:
            ProtocolError: that position is not among the bytes that are kept.
        """
        if not self._acknowledged <= received <= self._sent:
            raise ProtocolError(
                f"the position {received} is not between {self._acknowledged} and {self._sent}"
            )
        self._partial_head, self._data_left = b"", 0
        rest = b"".join(self._kept)[received - self._kept_from :]
        if not rest and not self.received:
            return b""
        return self.ack() + frame_head(DATA, len(rest)) + rest

    def _begin_frame(self, kind: int, number: int) -> None:
        if kind == DATA and self.received + number - self._consumed <= WINDOW_BYTES:
            self._data_left = number
        elif kind in (ACK, PING) and self._acknowledged <= number <= self._sent:
            self._acknowledged = number
            self.is_pinged |= kind == PING
            while self._kept and (end := self._kept_from + len(self._kept[0])) <= number:
                self._kept_from = end
                self._kept.popleft()
        elif kind == END:
            self.has_ended = True
        else:
            raise ProtocolError(f"a frame of kind {kind} with the number {number} is not valid")
