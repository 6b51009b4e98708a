"""A channel: one conversation on the connection between two hosts.

Both sides send messages (bytes of any length up to ``MESSAGE_BYTES_MAX``) and end their half when
they have said all. A connection carries thousands of channels; each is created by one frame.

Back-pressure: a channel may have ``WINDOW_BYTES`` on their way that the other side's code has not
taken yet, so a slow reader stops its own sender and nobody else. ``send`` waits; ``send_nowait``
does not, for messages whose number is bounded elsewhere.

Concurrency: everything runs on the event loop. One task may receive, any may send.
"""

from __future__ import annotations

import asyncio
import struct
from collections import deque
from collections.abc import Callable
from enum import IntEnum
from typing import TYPE_CHECKING, Protocol

import msgspec

from hostd.errors import ConnectionError, Error, InternalError, PayloadTooLargeError, from_problem
from hostd.errors import to_problem as problem_of
from hostd.shared.limits import PAYLOAD_BYTES_MAX

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from hostd.ids import HostId

FRAME_BYTES_MAX = 64 * 1024
"""Of one frame: a heartbeat waits for at most this much of somebody's blob (5 ms at 100 Mbit/s)."""
MESSAGE_BYTES_MAX = PAYLOAD_BYTES_MAX + 2**20
WINDOW_BYTES = 4 * 2**20
"""On their way to a reader: a gigabit's worth of 30 ms. Larger only helps across continents."""
SEND_BYTES_MAX = 1 * 2**20
"""Waiting in a channel before ``send`` makes its caller wait."""


class Kind(IntEnum):
    """What a frame is. Header: length of the payload, channel, kind (``FRAME_HEADER``)."""

    HELLO = 1
    WELCOME = 2
    REFUSE = 3
    OPEN = 4
    PART = 5
    """A piece of a message; more follow."""
    DATA = 6
    """A message, or its last piece."""
    END = 7
    RESET = 8
    """The channel is broken off; the payload is a problem in JSON, or empty."""
    CREDIT = 9
    PING = 10


FRAME_HEADER = struct.Struct(">IIB")
CREDIT = struct.Struct(">I")


class Priority(IntEnum):
    """Who goes first when a connection has more to send than it can. Within one: in turns."""

    URGENT = 0
    """The replicated log, heartbeats: small, and others wait for them."""
    NORMAL = 1
    """Requests, inputs and results."""
    BULK = 2
    """Blobs."""


class Link(Protocol):
    """What a channel needs of its connection."""

    host_id: HostId

    def wake(self, channel: Channel) -> None:
        """The channel has frames to send."""

    def forget(self, channel: Channel) -> None:
        """Both halves have ended."""


_decode_problem = msgspec.json.Decoder(dict[str, object])


class Channel:
    """One conversation. Made by ``Peers.open`` on one side and handed to a service on the other."""

    __slots__ = (
        *("_arrived", "_credit", "_error", "_has_ended", "_heard_end", "_is_reset", "_link"),
        *("_outgoing", "_parts", "_parts_bytes", "_parts_owed", "_reader", "_taken", "_writers"),
        *("id", "is_queued", "on_frame", "on_reset", "pending_bytes", "priority", "service"),
    )

    def __init__(self, link: Link, ident: int, service: str, priority: Priority) -> None:
        self.id = ident
        self.service = service
        self.priority = priority
        self.is_queued = False
        """The connection's own mark: it waits for its turn."""
        self.pending_bytes = 0
        """Given to ``send`` and not yet on their way."""
        self.on_reset: asyncio.Task[None] | None = None
        """Cancelled when the other side breaks off: the task that serves this channel."""
        self.on_frame: Callable[[], None] | None = None
        """Called when a part of a message arrives, which shows progress on a slow link."""
        self._link = link
        self._outgoing: deque[tuple[Kind, memoryview]] = deque()
        self._credit = WINDOW_BYTES
        self._writers: deque[asyncio.Future[None]] = deque()
        self._arrived: deque[tuple[bytes, int]] = deque()
        """Whole messages, and how much of each the sender has no credit for yet."""
        self._parts: list[bytes] = []
        self._parts_bytes = self._parts_owed = 0
        self._taken = 0
        self._reader: asyncio.Future[None] | None = None
        self._has_ended = self._heard_end = self._is_reset = False
        self._error: Error | None = None

    @property
    def host_id(self) -> HostId:
        """Who is at the other end."""
        return self._link.host_id

    @property
    def is_broken(self) -> bool:
        """Whether either side broke off, or the connection is lost."""
        return self._is_reset

    # --- sending --------------------------------------------------------------------------------

    def send_nowait(self, message: bytes | memoryview) -> None:
        """Queue a message. On a channel that is broken it does nothing: ``receive`` tells why.

        Raises:
            PayloadTooLargeError: no message may be so long.
        """
        if len(message) > MESSAGE_BYTES_MAX:
            raise PayloadTooLargeError(
                f"message of {len(message)} bytes, at most {MESSAGE_BYTES_MAX} fit"
            )
        if self._has_ended or self._is_reset:
            return
        self._outgoing.append((Kind.DATA, memoryview(message)))
        self.pending_bytes += len(message)
        self._link.wake(self)

    async def send(self, message: bytes | memoryview) -> None:
        """Queue a message; first wait until there is room.

        Raises:
            Error: the channel is broken: what the other side said, or ConnectionError.
        """
        while self.pending_bytes >= SEND_BYTES_MAX and not self._is_reset:
            waiter = asyncio.get_running_loop().create_future()
            self._writers.append(waiter)
            await waiter
        if self._is_reset:
            raise self._error or ConnectionError(f"host {self.host_id} broke off {self.service}")
        self.send_nowait(message)

    def end(self) -> None:
        """Say that no more messages come from this side."""
        if not self._has_ended and not self._is_reset:
            self._has_ended = True
            self._outgoing.append((Kind.END, memoryview(b"")))
            self._link.wake(self)

    def reset(self, error: Error | None = None) -> None:
        """Break off: nothing more is sent or received. Nothing when both halves have ended."""
        if self._is_reset or (self._has_ended and self._heard_end):
            return
        told = b"" if error is None else msgspec.json.encode(problem_of(error))
        self._break(error)
        self._outgoing.append((Kind.RESET, memoryview(told[:FRAME_BYTES_MAX])))
        self._link.wake(self)

    # --- receiving ------------------------------------------------------------------------------

    async def receive(self) -> bytes | None:
        """The next message; None when the other side has ended its half.

        Raises:
            Error: it broke off, and why; ConnectionError when the connection is lost.
        """
        while not self._arrived:
            if self._is_reset:
                raise self._error or ConnectionError(
                    f"host {self.host_id} broke off {self.service}"
                )
            if self._heard_end:
                return None
            self._reader = asyncio.get_running_loop().create_future()
            try:
                await self._reader
            finally:
                self._reader = None
        message, owed = self._arrived.popleft()
        self._give_credit(owed)
        self._advance_parts()
        return message

    async def __aiter__(self) -> AsyncIterator[bytes]:
        while (message := await self.receive()) is not None:
            yield message

    def _give_credit(self, size: int) -> None:
        """Let the other side send as much again; told in large steps."""
        self._taken += size
        if self._taken >= WINDOW_BYTES // 4 and not self._heard_end and not self._is_reset:
            self._outgoing.appendleft((Kind.CREDIT, memoryview(CREDIT.pack(self._taken))))
            self._taken = 0
            self._link.wake(self)

    # --- for the connection ---------------------------------------------------------------------

    def next_frame(self) -> tuple[Kind, memoryview] | None:
        """Take a frame to send; None when there is none, or the other side must read first."""
        if not self._outgoing:
            return None
        kind, data = self._outgoing[0]
        if kind is not Kind.DATA:
            self._outgoing.popleft()
            if kind in (Kind.END, Kind.RESET):
                self._leave()
            return kind, data
        size = min(len(data), FRAME_BYTES_MAX, self._credit)
        if size <= 0 < len(data):
            return None
        if size < len(data):
            kind = Kind.PART
            self._outgoing[0] = (Kind.DATA, data[size:])
        else:
            self._outgoing.popleft()
        self._credit -= size
        self.pending_bytes -= size
        while self._writers and self.pending_bytes < SEND_BYTES_MAX:
            _wake(self._writers.popleft())
        return kind, data[:size]

    def arrived(self, kind: int, payload: bytes) -> None:
        """Take a frame that came for this channel.

        Raises:
            InternalError: it does not fit the protocol.
        """
        match kind:
            case Kind.DATA | Kind.PART:
                self._take_in(payload, is_whole=kind == Kind.DATA)
            case Kind.END:
                self._heard_end = True
                self._leave()
            case Kind.RESET:
                told = from_problem(_decode_problem.decode(payload)) if payload else None
                self._break(told)
                self._leave()
                if self.on_reset is not None:
                    self.on_reset.cancel()
            case Kind.CREDIT:
                self._credit += CREDIT.unpack(payload)[0]
                self._link.wake(self)
            case _:
                raise InternalError(f"host {self.host_id} sent a frame of kind {kind} in a channel")
        _wake(self._reader)

    def lost(self, error: Error) -> None:
        """The connection is gone."""
        self._break(error)
        _wake(self._reader)
        if self.on_reset is not None:
            self.on_reset.cancel()

    def _take_in(self, payload: bytes, *, is_whole: bool) -> None:
        if self._is_reset:
            return
        if self.on_frame is not None:
            self.on_frame()
        self._parts_owed += len(payload)
        if not is_whole or self._parts:
            self._parts.append(payload)
            self._parts_bytes += len(payload)
            if self._parts_bytes > MESSAGE_BYTES_MAX:
                raise InternalError(f"host {self.host_id} sent too long a message")
        if not is_whole:
            self._advance_parts()
            return
        if self._parts:
            payload = b"".join(self._parts)
            self._parts, self._parts_bytes = [], 0
        self._arrived.append((payload, self._parts_owed))
        self._parts_owed = 0

    def _advance_parts(self) -> None:
        """Let an unfinished message go on when its reader waits: it may exceed the window."""
        if self._parts and not self._arrived:
            owed, self._parts_owed = self._parts_owed, 0
            self._give_credit(owed)

    def _break(self, error: Error | None) -> None:
        self._is_reset = True
        self._error = self._error or error
        self._outgoing.clear()
        self.pending_bytes = 0
        while self._writers:
            _wake(self._writers.popleft())

    def _leave(self) -> None:
        if self._is_reset or (self._has_ended and self._heard_end and not self._outgoing):
            self._link.forget(self)


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
