"""The one connection between two hosts: frames of many channels over one TLS stream.

Who has something to send waits in a queue of its priority; the connection takes one frame from each
in turn, urgent ones first, and only as long as the kernel takes them at once. So a heartbeat waits
for what the kernel holds (``UNSENT_BYTES``) and one frame, however large a blob is on its way.

    dialler  ── HELLO ─▶  acceptor      who, which cluster, which version
             ◀─ WELCOME ─               or REFUSE with the reason, and the end
             ◀─ channels ─▶             odd numbers are the dialler's

Each side says PING every second, which needs no answer. A side that has heard nothing for
``silence_s`` ends the connection. Reconnecting is the business of ``peers.py``.
"""

from __future__ import annotations

import asyncio
import socket
from collections import deque
from typing import Protocol, cast

import msgspec

from hostd.errors import ConnectionError, Error, from_problem
from hostd.errors import to_problem as problem_of
from hostd.ids import HostId, is_guest
from hostd.log import get_logger
from hostd.peer.channel import FRAME_BYTES_MAX, FRAME_HEADER, Channel, Kind, Priority

log = get_logger(__name__)

UNSENT_BYTES = 128 * 1024
"""In the kernel, not yet on the wire (TCP_NOTSENT_LOWAT): more would delay what is urgent."""
WRITE_BYTES = 256 * 1024
"""Handed to the transport at a time: fewer and larger system calls."""
PING_S = 1.0
SILENCE_S = 5.0
"""A stopped or cut-off host is noticed after this time; a busy one answers well within."""
GUEST_SILENCE_S = 15.0
"""The same with a guest at either end: the internet loses packets for seconds at a time."""
GREETING_S = 15.0
"""The TLS handshake and the hellos may take so long. After a power cut, all hosts dial each other
at once, and a handshake that is given up only adds another to a busy host's work."""
TCP_NOTSENT_LOWAT = 25
UNKNOWN_EPOCH = -1
"""Guests and new hosts that have no state yet state this epoch."""


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """What each side says first. Other releases read it too, so it only grows at its end."""

    protocol: int
    version: str
    cluster_id: str
    host_id: HostId
    boot: str
    """Drawn when the process started: a restarted host's old connection is worth nothing."""
    address: str = ""
    """Where it can be dialled."""
    member: str = ""
    """Its name in the replicated log (``Store.identity``)."""
    schema: int = 1
    """The schema of the state in its release."""
    name: str = ""
    """Its machine's host name."""
    for_people: str = ""
    """The name or address under which people reach it."""
    clock_us: int = 0
    """Its machine's wall clock when it said this."""
    others: dict[HostId, str] = {}
    """Where it has found the hosts that it is connected to."""
    epoch: int = UNKNOWN_EPOCH
    """The epoch of its state, which every recovery and every restore raises."""


class Opening(msgspec.Struct, frozen=True, array_like=True):
    """Payload of OPEN."""

    service: str
    priority: int


class Owner(Protocol):
    """Who looks after connections."""

    host_id: HostId

    def greeted(self, connection: Connection, hello: Hello) -> Hello:
        """A host has dialled us. Its answer, or an Error that refuses it."""

    def accepted(self, connection: Connection) -> None:
        """That host is welcome; channels may be opened."""

    def opened(self, channel: Channel, hello: Hello) -> None:
        """The other side, which has said this hello, opened a channel."""

    def closed(self, connection: Connection) -> None:
        """The connection has ended; it was welcome before."""


def silence_between(*hosts: HostId) -> float:
    """After how many seconds without a word these hosts give each other up."""
    return GUEST_SILENCE_S if any(map(is_guest, hosts)) else SILENCE_S


_hello = msgspec.msgpack.Decoder(Hello)
_opening = msgspec.msgpack.Decoder(Opening)
_encode = msgspec.msgpack.Encoder().encode
_problem = msgspec.json.Decoder(dict[str, object])


class Connection(asyncio.Protocol):
    """One side of it. ``host_id`` is what the other side's certificate says."""

    def __init__(self, owner: Owner, host_id: HostId, *, hello: Hello | None = None) -> None:
        """With ``hello`` this side has dialled."""
        self.host_id = host_id
        self.silence_s = silence_between(owner.host_id, host_id)
        self.sent_bytes = 0
        self.peer: Hello | None = None
        """What the other side said of itself; None until it was welcome."""
        self.is_dialler = hello is not None
        self._hello = hello
        self._owner = owner
        self._loop = asyncio.get_running_loop()
        self.welcome: asyncio.Future[Hello] = self._loop.create_future()
        """For the dialler: the other side's answer."""
        self._transport: asyncio.Transport | None = None
        self._channels: dict[int, Channel] = {}
        self._next_id = 1 if self.is_dialler else 2
        self._control: deque[tuple[int, Kind, bytes]] = deque()
        self._ready: tuple[deque[Channel], ...] = tuple(deque() for _ in Priority)
        self._is_paused = self._is_pump_due = False
        self._rest = b""
        self._heard_s = self._ticked_s = self._loop.time()
        self._timer: asyncio.TimerHandle | None = None
        self._why: Error | None = None

    @property
    def is_open(self) -> bool:
        """Whether channels can be opened."""
        return self.peer is not None and self._transport is not None

    @property
    def local_host(self) -> str:
        """This side's IP address; empty when there is none."""
        name = self._transport.get_extra_info("sockname") if self._transport is not None else None
        return str(name[0]).removeprefix("::ffff:") if isinstance(name, tuple) else ""

    def open(self, service: str, priority: Priority) -> Channel:
        """Begin a conversation with a service of the other side.

        Raises:
            ConnectionError: the connection has ended.
        """
        if not self.is_open:
            raise self._lost()
        channel = Channel(self, self._next_id, service, priority)
        self._next_id += 2
        self._channels[channel.id] = channel
        self._say(Kind.OPEN, _encode(Opening(service, priority)), channel.id)
        return channel

    def close(self, why: Error | None = None) -> None:
        """End the connection at once; channels get ``why``."""
        self._why = self._why or why
        if self._transport is not None:
            self._transport.abort()

    def refuse(self, error: Error) -> None:
        """Tell the other side why it is not welcome, and end."""
        self._say(Kind.REFUSE, msgspec.json.encode(problem_of(error)))
        if self._transport is not None:
            self._pump()
            self._transport.close()

    # --- asyncio.Protocol -----------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """The TLS handshake is done."""
        self._transport = cast("asyncio.Transport", transport)  # uvloop's do not inherit from it
        self._transport.set_write_buffer_limits(high=UNSENT_BYTES)
        sock = transport.get_extra_info("socket")
        if sock is not None and sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            sock.setsockopt(socket.IPPROTO_TCP, TCP_NOTSENT_LOWAT, UNSENT_BYTES)
        if self._hello is not None:
            self._say(Kind.HELLO, _encode(self._hello))
        self._plan_tick()

    def connection_lost(self, exc: Exception | None) -> None:
        """It has ended, whoever ended it."""
        self._transport = None
        if self._timer is not None:
            self._timer.cancel()
        if not self.welcome.done():
            self.welcome.set_exception(self._lost(exc))
            self.welcome.exception()  # Read here: the acceptor's side has nobody who waits for it.
        channels, self._channels = self._channels, {}
        for channel in channels.values():
            channel.lost(self._lost(exc))
        if self.peer is not None:
            self._owner.closed(self)

    def _lost(self, exc: Exception | None = None) -> Error:
        if self._why is not None:
            return self._why
        reason = f": {exc}" if exc else ""
        return ConnectionError(f"the connection to host {self.host_id} was lost{reason}")

    def pause_writing(self) -> None:
        """The kernel takes no more at the moment."""
        self._is_paused = True

    def resume_writing(self) -> None:
        """It takes more."""
        self._is_paused = False
        self._pump()

    def data_received(self, data: bytes) -> None:
        """Cut what came into frames."""
        self._heard_s = self._loop.time()
        if self._rest:
            data = self._rest + data
        offset, end = 0, len(data)
        view = memoryview(data)
        try:
            while end - offset >= FRAME_HEADER.size:
                length, ident, kind = FRAME_HEADER.unpack_from(data, offset)
                if length > FRAME_BYTES_MAX:
                    raise ConnectionError(f"host {self.host_id} sent a frame of {length} bytes")
                start = offset + FRAME_HEADER.size
                if end - start < length:
                    break
                offset = start + length
                self._frame(kind, ident, bytes(view[start:offset]))
        except (Error, msgspec.MsgspecError) as error:
            log.warning("connection broken off", host=self.host_id, why=str(error))
            self.close(error if isinstance(error, Error) else ConnectionError(str(error)))
            return
        self._rest = data[offset:]

    # --- frames that came -----------------------------------------------------------------------

    def _frame(self, kind: int, ident: int, payload: bytes) -> None:
        if self.peer is None:
            self._greet(kind, payload)
        elif kind == Kind.PING:
            return
        elif kind == Kind.OPEN:
            opening = _opening.decode(payload)
            if ident in self._channels or ident % 2 == self._next_id % 2:
                raise ConnectionError(f"host {self.host_id} opened channel {ident} twice")
            channel = Channel(self, ident, opening.service, Priority(opening.priority))
            self._channels[ident] = channel
            self._owner.opened(channel, self.peer)
        elif (known := self._channels.get(ident)) is not None:
            # Frames of a channel that this side has broken off may still be on their way.
            known.arrived(kind, payload)

    def _greet(self, kind: int, payload: bytes) -> None:
        if kind == Kind.REFUSE and self.is_dialler:
            self.close(from_problem(_problem.decode(payload)))
            return
        if kind != (Kind.WELCOME if self.is_dialler else Kind.HELLO):
            raise ConnectionError(f"host {self.host_id} did not say hello")
        hello = _hello.decode(payload)
        if hello.host_id != self.host_id:
            raise ConnectionError(f"host {self.host_id} says that it is {hello.host_id}")
        if self.is_dialler:
            self.peer = hello
            if not self.welcome.done():
                self.welcome.set_result(hello)
            return
        try:
            answer = self._owner.greeted(self, hello)
        except Error as error:
            self.refuse(error)
            return
        self.peer = hello
        self._say(Kind.WELCOME, _encode(answer))
        self._owner.accepted(self)

    # --- frames that go -------------------------------------------------------------------------

    def wake(self, channel: Channel) -> None:
        """A channel has something to send: give it a place in the queue."""
        if not channel.is_queued and self._transport is not None:
            channel.is_queued = True
            self._ready[channel.priority].append(channel)
            self._pump_soon()

    def forget(self, channel: Channel) -> None:
        """A channel has ended on both sides."""
        self._channels.pop(channel.id, None)

    def _say(self, kind: Kind, payload: bytes = b"", ident: int = 0) -> None:
        """Send a frame before those of all channels."""
        self._control.append((ident, kind, payload))
        self._pump_soon()

    def _pump_soon(self) -> None:
        """Send in this turn of the loop, after all who have something to say."""
        if not self._is_pump_due and not self._is_paused:
            self._is_pump_due = True
            self._loop.call_soon(self._pump)

    def _pump(self) -> None:
        self._is_pump_due = False
        while self._transport is not None and not (self._is_paused or self._transport.is_closing()):
            pieces: list[bytes | memoryview] = []
            size = 0
            while size < WRITE_BYTES and (frame := self._next_frame()) is not None:
                ident, kind, payload = frame
                pieces += (FRAME_HEADER.pack(len(payload), ident, kind), payload)
                size += len(payload)
            if not pieces:
                return
            data = b"".join(pieces)
            self.sent_bytes += len(data)
            self._transport.write(data)

    def _next_frame(self) -> tuple[int, Kind, bytes | memoryview] | None:
        if self._control:
            return self._control.popleft()
        for queue in self._ready:
            while queue:
                channel = queue.popleft()
                frame = channel.next_frame()
                if frame is None:
                    channel.is_queued = False
                    continue
                queue.append(channel)
                return (channel.id, *frame)
        return None

    # --- liveness -------------------------------------------------------------------------------

    def _tick(self) -> None:
        now_s = self._loop.time()
        if now_s - self._ticked_s > self.silence_s / 2:
            self._heard_s = now_s  # This process was held up; the silence may be its own.
        self._ticked_s = now_s
        if now_s - self._heard_s > (GREETING_S if self.peer is None else self.silence_s):
            silence_s = now_s - self._heard_s
            self.close(ConnectionError(f"host {self.host_id} was silent for {silence_s:.1f} s"))
            return
        if self.peer is not None:
            self._say(Kind.PING)
        self._plan_tick()

    def _plan_tick(self) -> None:
        """All connections of a host tick together, since waking up costs more than a PING."""
        due_s = (round(self._loop.time() / PING_S) + 1) * PING_S
        self._timer = self._loop.call_at(due_s, self._tick)
