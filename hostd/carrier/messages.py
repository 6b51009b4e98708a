"""What the daemon and its carrier tell each other, and the socket and memory that they share."""

from __future__ import annotations

import asyncio
import mmap
import pickle
import socket
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple

from hostd.carrier.bodies import Body, Filter
from hostd.carrier.joints import SocketId

MESSAGE_BYTES_MAX: Final = 128 * 1024
SLOTS: Final = 16_384
"""So many streams are carried at once. Each has a slot with two counts in the shared memory."""
HEARTBEAT: Final = 2 * SLOTS
"""The index of the number that the carrier raises each second."""
STOPS: Final = HEARTBEAT + 1
"""From this index on, each slot has a number that the daemon sets to end its stream."""
COUNTS_BYTES: Final = 8 * (STOPS + SLOTS)


class Stream(NamedTuple):
    """How the bytes of one socket are passed on to another."""

    body: Body
    filter: Filter | None = None
    is_chunked: bool = False
    """Whether each piece is sent as a chunk. The daemon sends the last, empty chunk."""
    stall_s: float | None = None
    """How long the receiver may take nothing."""
    sink_peer: SocketId | None = None
    """The other end of the sink, if that may become the source of another stream."""


class Carry(NamedTuple):
    """Pass a stream on. The source and the sink come with this message."""

    slot: int
    stream: Stream


class Ended(NamedTuple):
    """The carrier has closed the sockets of a stream, and does not touch its slot again."""

    slot: int
    outcome: Literal["whole", "broken", "cut", "refused"]
    """``broken``: the source has failed, and the sink has got whole pieces only. ``cut``: the sink
    is of no more use. ``refused``: the carrier has touched neither socket."""
    tail: bytes = b""
    """The last bytes of a whole body, which are left for the daemon to send."""


class Ready(NamedTuple):
    """The carrier has started."""


class Certificate(NamedTuple):
    """Show this certificate on new connections of a port."""

    port: str
    name: str
    """The name that a client asks for (SNI). The empty one stands for all others."""
    pem: bytes
    """The chain and the key."""
    authority: str
    """If it is given, the other side needs a certificate of this CA."""


class Secure(NamedTuple):
    """Speak TLS on the first socket of this message, and plain bytes on the second."""

    number: int
    port: str
    server_name: str | None
    """With a name, this side is the client."""
    peer: SocketId | None
    """The daemon's end of the plain socket."""


class Drop(NamedTuple):
    """End such a connection after so many seconds, whatever it has not sent by then."""

    number: int
    after_s: float


Message = Carry | Ended | Ready | Certificate | Secure | Drop


def map_counts(descriptor: int) -> memoryview:
    """Return the shared memory as an array of integers."""
    return memoryview(mmap.mmap(descriptor, COUNTS_BYTES)).cast("q")


class Link:
    """One end of the socket between the two processes. Neither ever waits for the other."""

    def __init__(
        self,
        connection: socket.socket,
        on_message: Callable[[Message, list[int]], None],
        on_end: Callable[[], None],
    ) -> None:
        self._connection = connection
        self._on_message = on_message
        self._on_end = on_end
        self._unsent: deque[tuple[bytes, Sequence[socket.socket]]] = deque()
        self._loop = asyncio.get_running_loop()
        connection.setblocking(False)
        self._loop.add_reader(connection.fileno(), self._receive)

    def send(self, message: Message, sockets: Sequence[socket.socket] = ()) -> None:
        """Queue a message. Its sockets are closed on this side once they have been sent.

        Raises:
            ValueError: the message is too large. The sockets stay open then.
        """
        data = pickle.dumps(message)
        if len(data) > MESSAGE_BYTES_MAX:
            raise ValueError(f"a message of {len(data)} bytes is too large for the carrier")
        self._unsent.append((data, sockets))
        if self._connection.fileno() < 0:
            self._discard()
        elif len(self._unsent) == 1 and not self._flush():
            self._loop.add_writer(self._connection.fileno(), self._write)

    def close(self) -> None:
        """End the link, which the other side notices."""
        if (descriptor := self._connection.fileno()) >= 0:
            self._loop.remove_reader(descriptor)
            self._loop.remove_writer(descriptor)
            self._connection.close()
        self._discard()

    def _discard(self) -> None:
        while self._unsent:
            for each in self._unsent.popleft()[1]:
                each.close()

    def _flush(self) -> bool:
        """Send what the socket takes, and return whether that was all."""
        while self._unsent:
            data, sockets = self._unsent[0]
            try:
                socket.send_fds(self._connection, [data], [each.fileno() for each in sockets])
            except BlockingIOError:
                return False
            except OSError:
                self._loop.call_soon(self._end)
                return True
            self._unsent.popleft()
            for each in sockets:
                each.close()
        return True

    def _write(self) -> None:
        if self._flush():
            self._loop.remove_writer(self._connection.fileno())

    def _receive(self) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(self._connection, MESSAGE_BYTES_MAX, 2)
        except BlockingIOError:
            return
        except OSError:
            data, descriptors = b"", []
        if data:
            self._on_message(pickle.loads(data), descriptors)
        else:
            self._end()

    def _end(self) -> None:
        if self._connection.fileno() >= 0:
            self.close()
            self._on_end()
