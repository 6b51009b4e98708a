"""Large content between hosts: connections of their own, served by threads.

The one connection between two hosts (``connection.py``) carries what is small or urgent, on the
event loop. Content there made heartbeats wait for the loop, and cost several times the processor
time of a thread with a blocking socket, in which OpenSSL works without the interpreter lock.

    asker  ── GREETING ─▶  holder        on the hosts' port; then mutual TLS 1.3 as everywhere
           ── parts ─▶                   their length (u32), then msgpack: ``list[Part]``
           ◀─ contents ──                of each part the length (i64; -1: not here), then the bytes

A length below -1 announces a part of ``-2 - length`` bytes in the pieces of ``compression.py``. The
holder chooses that form between the lab and a guest, and on a connection that has proved slow. It
never does for an asker that has not allowed it.

A guest cannot dial the lab. It asks for a connection (``peers.SPARE``), and the holder dials it
with ``SWAPPED`` as the greeting; after TLS the guest asks, and the one that dialled answers.

Requests follow each other on a connection; idle ones are kept for the next request. The sockets
have the kernel's lowest priority, so what is urgent leaves the machine before them. Nothing that
arrives is trusted: whoever asked hashes it.

Concurrency: ``BulkClient.read`` is called on the event loop, and its caller may be cancelled at any
time: then the socket is shut down, which ends the thread, and no more bytes are handed out. All
else here runs in threads.
"""

from __future__ import annotations

import asyncio
import fcntl
import os
import socket
import ssl
import termios
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from struct import Struct
from typing import Any, Protocol

import msgspec

from hostd.errors import BlobMissingError, ConnectionError
from hostd.fs.fetching.progress import current_watch
from hostd.fs.sources import BATCH_BLOBS_MAX, Bytes, Gate, Sink
from hostd.idle.threads import ShrinkingThreads
from hostd.ids import Digest, HostId, is_guest
from hostd.log import get_logger
from hostd.memory import aligned_buffer
from hostd.peer import compression
from hostd.peer.trust import Trust, host_of, server_name_of

log = get_logger(__name__)

GREETING = b"hostd-bulk/1\n"
"""What a connection begins with. The first byte of TLS is 0x16."""
SWAPPED = b"hostd-give/1\n"
"""The same, and as long, when the holder has dialled."""
BUFFER_BYTES = compression.PIECE_BYTES
"""Of each side: what is received, hashed and written should stay in the processor's cache."""
FLUSH_BYTES = 64 * 1024
"""So much of compressed pieces leaves at once, so that the link works while more is compressed."""
CONNECTIONS_MAX = 64
"""That others may have to this host; each is a thread."""
THREADS = 16
"""Requests of this host at the same time."""
DIAL_TIMEOUT_S = 5.0
REQUEST_BYTES_MAX = 64 * 1024
STALL_S = 60.0
"""A holder ends a connection that was idle, or whose reader took nothing, for this long."""
IDLE_S = 30.0
"""An asker uses a connection again within this time: well before the holder ends it."""
IDLE_MAX = 8
"""Connections to one host that are kept."""
UNDIALLED_S = 30.0
"""A host that could not be dialled is not tried again for this long."""
TC_PRIO_BULK = 2
"""linux/pkt_sched.h, for SO_PRIORITY: the last band of the default queue."""

_REQUEST = Struct(">I")
_LENGTH = Struct(">q")
_COUNT = Struct("i")
_ABSENT = -1
_IN_PIECES = -2


class Part(msgspec.Struct, frozen=True, array_like=True):
    """A part of a blob; no length: to its end."""

    digest: Digest
    offset: int = 0
    length: int | None = None
    may_compress: bool = False
    """The asker allows compressed pieces."""


class Shelf(Protocol):
    """Where a host has its content. Called in threads, several at the same time."""

    def open(self, part: Part) -> tuple[int, int]:
        """A descriptor, which the caller closes, and how many bytes from ``part.offset`` on it has.

        Raises:
            BlobMissingError: not all of the part is here.
        """

    def sending(self, size: int) -> None:
        """So many bytes are going to be sent, or were if it is negative."""


_parts = msgspec.msgpack.Decoder(list[Part])


class _Receiving(threading.local):
    """Each thread receives into the same memory every time."""

    def __init__(self) -> None:
        self.buffer = aligned_buffer(BUFFER_BYTES)


_receiving = _Receiving()


class _Socket(ssl.SSLSocket):
    """Closes when it is dropped: ``ssl`` drops one that is reset while it is being wrapped."""

    def __del__(self) -> None:
        self.close()


class BulkServer:
    """Gives content to other hosts."""

    def __init__(
        self, trust: Trust, is_refused: Callable[[HostId], bool], client: BulkClient
    ) -> None:
        """``client`` dials guests, and gets the connections that the lab dials for this host."""
        self.shelf: Shelf | None = None
        """None while this host offers nothing."""
        self.sent_bytes = Counter[HostId]()
        self._context = trust.server_context()
        self._context.sslsocket_class = _Socket
        self._is_refused = is_refused
        self._host_id = trust.host_id
        self._client = client
        self._lock = threading.Lock()
        self._open: dict[socket.socket, HostId | None] = {}
        self._swapped = Counter[HostId]()
        """Connections that this host has dialled for each guest, or is dialling."""

    def accept(self, connection: socket.socket) -> None:
        """Take over a connection that begins with GREETING, or will."""
        is_full = len(self._open) - self._swapped.total() >= CONNECTIONS_MAX
        strangers = [each for each, who in tuple(self._open.items()) if who is None]
        if is_full and strangers:  # Whoever has not shown a certificate keeps no host out.
            self._open.pop(strangers[0], None)
            _shut(strangers[0])
        if self.shelf is None or (is_full and not strangers):
            connection.close()
            return
        self._open[connection] = None
        threading.Thread(
            target=self._run, args=(connection, self.shelf), name="hostd-bulk-out", daemon=True
        ).start()

    def offer_to(self, guest: HostId) -> None:
        """Dial a guest, so that it can ask this host; nothing happens when it has enough."""
        with self._lock:
            if self.shelf is None or self._swapped[guest] >= THREADS + IDLE_MAX:
                return
            self._swapped[guest] += 1
        threading.Thread(
            target=self._run_swapped, args=(guest, self.shelf), name="hostd-bulk-out", daemon=True
        ).start()

    def queued_bytes(self) -> int:
        """Return what the kernel has yet to deliver. Its buffers can hold most of a chunk."""
        total = 0
        for connection in tuple(self._open):
            with suppress(OSError, ValueError):  # Its thread has just closed it.
                answer = fcntl.ioctl(connection, termios.TIOCOUTQ, bytes(_COUNT.size))
                total += _COUNT.unpack(answer)[0]
        return total

    def close(self, host_id: HostId | None = None) -> None:
        """End the connections of a host, or all."""
        for connection, who in tuple(self._open.items()):
            if host_id in (None, who):
                _shut(connection)

    def _run(self, connection: socket.socket, shelf: Shelf) -> None:
        # The root of a thread: a broken connection is its end, and the asker's to tell.
        try:
            tls, host_id, is_swapped = self._greet(connection)
            if is_swapped:
                tls.settimeout(None)
                self._client.give_back(host_id, tls)
                return
            with closing(tls):
                self._open[connection] = host_id
                self._answer(tls, host_id, shelf)
        except (OSError, EOFError, msgspec.MsgspecError) as error:
            log.debug("bulk connection ended", why=str(error))
        finally:
            self._open.pop(connection, None)
            connection.close()

    def _run_swapped(self, guest: HostId, shelf: Shelf) -> None:
        # The root of a thread, as ``_run`` is.
        try:
            with closing(self._client.connect(guest, SWAPPED)) as tls:
                self._open[tls] = guest
                try:
                    self._answer(tls, guest, shelf)
                finally:
                    del self._open[tls]
        except (OSError, EOFError, msgspec.MsgspecError) as error:
            log.debug("bulk connection ended", why=str(error))
        finally:
            with self._lock:
                self._swapped -= Counter([guest])

    def _answer(self, tls: ssl.SSLSocket, host_id: HostId, shelf: Shelf) -> None:
        def count(size: int) -> None:
            with self._lock:
                self.sent_bytes[host_id] += size

        tls.settimeout(STALL_S)
        out = _Outgoing(tls, count)
        while (parts := _receive_request(tls)) is not None:
            is_slow = are_far_apart(self._host_id, host_id) or compression.is_slow(tls)
            for part in parts[:BATCH_BLOBS_MAX]:
                out.is_in_pieces = is_slow and part.may_compress
                _give(part, shelf, out)
            out.flush()

    def _greet(self, connection: socket.socket) -> tuple[ssl.SSLSocket, HostId, bool]:
        """The connection with TLS, who has dialled, and whether that one is the holder."""
        connection.settimeout(DIAL_TIMEOUT_S)
        greeting = connection.recv(len(GREETING), socket.MSG_WAITALL)
        if greeting not in (GREETING, SWAPPED):
            raise OSError("not a host")
        _prepare(connection)
        tls = self._context.wrap_socket(connection.dup(), server_side=True)
        host_id = host_of(tls.getpeercert())
        if (
            host_id is None
            or self._is_refused(host_id)
            or (greeting == SWAPPED and not self._client.is_dialled_by(host_id))
        ):
            tls.close()
            raise OSError(f"host {host_id} is not of this cluster")
        return tls, host_id, greeting == SWAPPED


def are_far_apart(one: HostId, other: HostId) -> bool:
    """Return whether the lab's uplink lies between two hosts."""
    return is_guest(one) != is_guest(other)


class _Outgoing:
    """Fills records: many small blobs leave in one system call."""

    def __init__(self, tls: ssl.SSLSocket, count: Callable[[int], None]) -> None:
        self._tls = tls
        self._count = count
        self._buffer = aligned_buffer(BUFFER_BYTES)
        self._filled = 0
        self._compression = compression.Attempts()
        self.is_in_pieces = False
        """The next part goes in pieces, which are compressed if they shrink."""

    def length(self, length: int) -> None:
        if self.is_in_pieces and length != _ABSENT:
            length = _IN_PIECES - length
        self._add(_LENGTH.pack(length))

    def _add(self, data: bytes) -> None:
        rest = memoryview(data)
        while rest:
            count = min(len(rest), BUFFER_BYTES - self._filled)
            self._buffer[self._filled : self._filled + count] = rest[:count]
            self._filled, rest = self._filled + count, rest[count:]
            if self._filled == BUFFER_BYTES:
                self.flush()

    def _pieces(
        self, descriptor: int, offset: int, length: int, done: Callable[[int], None]
    ) -> None:
        while length > 0:
            piece = os.pread(descriptor, min(length, compression.PIECE_BYTES), offset)
            if not piece:
                raise OSError("a blob became shorter while it was sent")
            data = self._compression.of(piece)
            self._add(compression.HEADER.pack(len(piece), len(data)))
            self._add(data)
            offset, length = offset + len(piece), length - len(piece)
            done(len(piece))
            if self._filled >= FLUSH_BYTES:
                self.flush()

    def file(self, descriptor: int, offset: int, length: int, done: Callable[[int], None]) -> None:
        if self.is_in_pieces:
            self._pieces(descriptor, offset, length, done)
            return
        if length > BUFFER_BYTES:
            self.flush()  # Pages and records then begin where the buffer does, on both sides.
        while length > 0:
            room = self._buffer[self._filled : self._filled + length]
            count = os.preadv(descriptor, [room], offset)
            if not count:
                raise OSError("a blob became shorter while it was sent")
            self._filled, offset, length = self._filled + count, offset + count, length - count
            if self._filled == BUFFER_BYTES:
                self.flush()
            done(count)

    def flush(self) -> None:
        self._count(self._filled)
        write, rest = _session(self._tls).write, self._buffer[: self._filled]
        while rest:
            rest = rest[write(rest) :]
        self._filled = 0


def _give(part: Part, shelf: Shelf, out: _Outgoing) -> None:
    try:
        descriptor, length = shelf.open(part)
    except BlobMissingError:
        out.length(_ABSENT)
        return
    left = length

    def done(count: int) -> None:
        nonlocal left
        left -= count
        shelf.sending(-count)

    shelf.sending(length)
    try:
        out.length(length)
        out.file(descriptor, part.offset, length, done)
    finally:
        shelf.sending(-left)
        os.close(descriptor)


def _receive_request(tls: ssl.SSLSocket) -> list[Part] | None:
    """The next request; None when the asker has hung up."""
    header = bytearray(_REQUEST.size)
    if not tls.recv_into(header, 1):
        return None
    _fill(tls, memoryview(header)[1:])
    (size,) = _REQUEST.unpack(header)
    if size > REQUEST_BYTES_MAX:
        raise OSError(f"request of {size} bytes")
    body = bytearray(size)
    _fill(tls, memoryview(body))
    return _parts.decode(body)


def _fill(
    tls: ssl.SSLSocket, room: memoryview, on_progress: Callable[[], None] = lambda: None
) -> None:
    """Receive exactly so many bytes."""
    read = _session(tls).read
    while room:
        count = read(len(room), room)
        if not count:
            raise EOFError("the connection ended in the middle")
        room = room[count:]
        on_progress()


def _session(tls: ssl.SSLSocket) -> Any:
    """Return the C object behind a socket. The wrappers cost three Python calls for each 16 KiB."""
    if (session := tls._sslobj) is None:  # type: ignore[attr-defined]
        raise OSError("the connection is closed")
    return session


def _prepare(connection: socket.socket) -> None:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_PRIORITY, TC_PRIO_BULK)


def _shut(connection: socket.socket) -> None:
    """Wake whatever thread waits for the connection; it closes the descriptor."""
    with suppress(OSError):
        # Not SSLSocket.shutdown, which takes the TLS session away from under that thread.
        socket.socket.shutdown(connection, socket.SHUT_RDWR)


# --- asking -------------------------------------------------------------------------------------


class BulkClient:
    """Reads content of other hosts."""

    def __init__(
        self, trust: Trust, address_of: Callable[[HostId], str], ask: Callable[[HostId], None]
    ) -> None:
        """``ask`` is called in a thread, and has a host of the lab dial this guest."""
        self._context = trust.client_context()
        self._context.sslsocket_class = _Socket
        self._is_guest = is_guest(trust.host_id)
        self._address_of = address_of
        self._ask = ask
        self.is_over = False
        """This host stops: a connection that arrives late is not kept."""
        self._threads = ShrinkingThreads(THREADS, "hostd-bulk")
        self._lock = threading.Condition()
        self._idle: dict[HostId, list[tuple[float, ssl.SSLSocket]]] = {}
        self._undialled: dict[HostId, float] = {}
        self._reading: dict[_Reading, HostId] = {}

    def can_dial(self, host_id: HostId) -> bool:
        """False for a while after a host could not be dialled; it may still have dialled us."""
        return self._undialled.get(host_id, 0.0) < time.monotonic()

    def is_dialled_by(self, host_id: HostId) -> bool:
        """Whether only that host can dial: it is in the lab, and this one is not."""
        return self._is_guest and not is_guest(host_id)

    async def read(
        self, host_id: HostId, parts: Sequence[Part], sink_of: Callable[[int], Sink]
    ) -> set[int]:
        """Have parts of blobs written to their sinks, one after the other, in a thread.

        Args:
            sink_of: gives the sink of the part with this number, when its bytes are about to come.

        Returns:
            The numbers of those that came; the others are not on that host.

        Raises:
            ConnectionError: the host cannot be dialled, or was lost in the middle.
        """
        reading = _Reading(self, host_id, parts, sink_of)
        self._reading[reading] = host_id
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads, reading.run)
        finally:
            del self._reading[reading]
            reading.stop()

    def close(self, host_id: HostId | None = None) -> None:
        """End the connections to a host, or all, whatever they are doing."""
        with self._lock:
            for who in [host_id] if host_id is not None else list(self._idle):
                for _, tls in self._idle.pop(who, ()):
                    tls.close()
        for reading, who in tuple(self._reading.items()):
            if host_id in (None, who):
                reading.stop()

    # --- for readings, in threads ----------------------------------------------------------------

    def take(self, host_id: HostId) -> ssl.SSLSocket | None:
        """An idle connection, the latest first."""
        oldest_s = time.monotonic() - IDLE_S
        with self._lock:
            idle = self._idle.get(host_id, [])
            while idle:
                since_s, tls = idle.pop()
                if since_s > oldest_s:
                    return tls
                tls.close()
        return None

    def give_back(self, host_id: HostId, tls: ssl.SSLSocket) -> None:
        """Keep a connection whose last answer was read to its end, or that the lab has dialled."""
        with self._lock:
            if self.is_over:
                tls.close()
                return
            idle = self._idle.setdefault(host_id, [])
            idle.append((time.monotonic(), tls))
            if len(idle) > (THREADS if self.is_dialled_by(host_id) else IDLE_MAX):
                idle.pop(0)[1].close()
            self._undialled.pop(host_id, None)
            self._lock.notify_all()

    def dial(self, host_id: HostId) -> ssl.SSLSocket:
        """A new connection; OSError."""
        try:
            if self.is_dialled_by(host_id):
                return self._await_dial(host_id)
            return self.connect(host_id, GREETING)
        except OSError:
            self._undialled[host_id] = time.monotonic() + UNDIALLED_S
            raise

    def _await_dial(self, host_id: HostId) -> ssl.SSLSocket:
        self._ask(host_id)
        with self._lock:
            tls = self._lock.wait_for(lambda: self.take(host_id), DIAL_TIMEOUT_S)
        if tls is None:
            raise OSError("it did not dial this host")
        return tls

    def connect(self, host_id: HostId, greeting: bytes) -> ssl.SSLSocket:
        """Dial, greet and shake hands; OSError."""
        name, _, port = self._address_of(host_id).rpartition(":")
        if not name:
            raise OSError("it has no address")
        plain = socket.create_connection((name.strip("[]"), int(port)), DIAL_TIMEOUT_S)
        try:
            _prepare(plain)
            plain.sendall(greeting)
            tls = self._context.wrap_socket(plain, server_hostname=server_name_of(host_id))
        except BaseException:
            plain.close()
            raise
        # From now on whoever waits for the answer has the time limit, and shuts the socket down.
        tls.settimeout(None)
        return tls


class _Reading:
    """One request, in a thread that can be stopped."""

    def __init__(
        self,
        client: BulkClient,
        host_id: HostId,
        parts: Sequence[Part],
        sink_of: Callable[[int], Sink],
    ) -> None:
        self._client = client
        self._host_id = host_id
        self._parts = parts
        self._sink_of = sink_of
        self._gate = Gate()
        self._watch = current_watch()
        self._lock = threading.Lock()
        self._tls: ssl.SSLSocket | None = None
        self._is_stopped = False

    def stop(self) -> None:
        """Hand out nothing more, and end the thread if it still runs."""
        self._gate.close()
        with self._lock:
            self._is_stopped = True
            if self._tls is not None:
                _shut(self._tls)

    def run(self) -> set[int]:
        """Ask, and hand out what comes."""
        try:
            while (kept := self._client.take(self._host_id)) is not None:
                with suppress(_Stale):
                    return self._exchange(kept)
            return self._exchange(self._client.dial(self._host_id))
        except (OSError, EOFError) as error:
            text = f"host {self._host_id} did not send its content: {error}"
            raise ConnectionError(text) from error

    def _exchange(self, tls: ssl.SSLSocket) -> set[int]:
        with self._lock:
            self._tls = tls
        is_whole = False
        try:
            came = self._receive(tls)
            is_whole = True
            return came
        finally:
            with self._lock:
                self._tls = None
                is_whole = is_whole and not self._is_stopped
            if is_whole:
                self._client.give_back(self._host_id, tls)
            else:
                tls.close()

    def _receive(self, tls: ssl.SSLSocket) -> set[int]:
        if self._is_stopped:
            raise OSError("nobody waits for it any more")
        body = msgspec.msgpack.encode(
            [Part(e.digest, e.offset, e.length, True) for e in self._parts]
        )
        header, came = bytearray(_LENGTH.size), set()
        try:
            tls.sendall(_REQUEST.pack(len(body)) + body)
            _fill(tls, memoryview(header))
        except (OSError, EOFError) as error:
            raise _Stale(str(error)) from error
        for number, part in enumerate(self._parts):
            if number:
                _fill(tls, memoryview(header))
            (length,) = _LENGTH.unpack(header)
            if length == _ABSENT:
                continue
            is_in_pieces = length <= _IN_PIECES
            if is_in_pieces:
                length = _IN_PIECES - length
                if part.length is not None and length > part.length:
                    raise OSError(f"it announced {length} bytes for a part of {part.length}")
            sink = self._sink_of(number)
            while length > 0:
                piece = self._next_piece(tls, length) if is_in_pieces else self._next(tls, length)
                if not self._gate.write(sink, piece):
                    raise OSError("nobody waits for it any more")
                length -= len(piece)
            came.add(number)
        # The holder would count the time of a delayed acknowledgement against the link.
        tls.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        return came

    def _next(self, tls: ssl.SSLSocket, length: int) -> memoryview:
        """Receive so many bytes, or as many as fit the thread's buffer."""
        piece = _receiving.buffer[:length]
        _fill(tls, piece, self._watch.note)
        return piece

    def _next_piece(self, tls: ssl.SSLSocket, left: int) -> Bytes:
        size, sent = compression.sizes_in(self._next(tls, compression.HEADER.size))
        if size > left:
            raise OSError(f"it sent a piece of {size} bytes when {left} were left")
        return compression.unpacked(self._next(tls, sent), size)


class _Stale(OSError):
    """No answer at all: the other side may have ended a connection that was idle."""
