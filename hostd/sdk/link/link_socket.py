"""A link with the methods of a socket, for ``http.client`` and the WebSocket client.

The thread that waits does the I/O itself, so a link adds no switch of threads to a call.
"""

from __future__ import annotations

import errno
import io
import math
import os
import socket
import sys
import time
from typing import TYPE_CHECKING, cast

from hostd.sdk.link import keeper
from hostd.sdk.platform.sockets import wait_ready
from hostd.shared.link_protocol import PING_S, SILENCE_S

if TYPE_CHECKING:
    from collections.abc import Callable
    from typing import Any

    from hostd.sdk.link.carrier import Carrier
    from hostd.sdk.link.link import Link

FRAME_BYTES = 256 * 1024
SLICE_S = 0.5
"""A waiting thread checks its limits this often, and on Windows it sees Ctrl-C only then."""
LOOP_SLICE_S = 2.0
"""The same for an event loop, which may have thousands of waits."""


class _Timer:
    """The timeout of one wait, which measures the silence of the host and not of the network.

    A timeout that is too short to tell the two apart counts all time.
    """

    def __init__(self, link: Link, timeout_s: float, begun_s: float) -> None:
        self._link = link
        self._timeout_s = self.left_s = timeout_s
        self._checked_at_s = begun_s
        self._carriers = link.carriers
        self._reads_at_ping: int | None = None

    def has_run_out(self) -> bool:
        """Count the time since the last call. Close a lost link that may not be waited for."""
        link, now_s = self._link, time.monotonic()
        self.left_s -= min(now_s - self._checked_at_s, keeper.GAP_S)
        self._checked_at_s = now_s
        is_short = self._timeout_s <= SILENCE_S
        is_late = now_s > link.deadline_s or (is_short and self.left_s <= 0) or _is_interrupted()
        if is_late and (link.is_down or (not is_short and link.silent_s > 2 * PING_S)):
            link.close(link.dialer.failure(link))
        elif is_short:
            return self.left_s <= 0
        elif link.is_down or link.carriers != self._carriers:
            self.left_s, self._carriers, self._reads_at_ping = self._timeout_s, link.carriers, None
        elif self._reads_at_ping is not None:
            return link.reads > self._reads_at_ping
        elif self.left_s <= 0:
            self._reads_at_ping = link.reads
            link.ping()
        return False


class LinkSocket:
    """One thread may receive while another one sends."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self._receive_timeout_s = self._send_timeout_s = math.inf
        self._timeout_s: float | None = None
        self._followers = 0
        """The threads that wait for the one that reads the carrier."""
        self._files = 0
        self._is_closed = False

    def __del__(self) -> None:
        if not self.link.is_closed:
            keeper.close_later(self.link)

    def settimeout(self, timeout_s: float | None) -> None:
        """Set how long a call may wait for the host."""
        self._timeout_s = timeout_s

    def set_timeouts(self, *, receive_s: float, send_s: float) -> None:
        """Make calls raise BlockingIOError after these times, like SO_RCVTIMEO and SO_SNDTIMEO."""
        self._timeout_s, self._receive_timeout_s, self._send_timeout_s = None, receive_s, send_s

    def gettimeout(self) -> float | None:
        """Return how long a call may wait for the host."""
        return self._timeout_s

    def recv(self, size: int) -> bytes:
        """Receive at most ``size`` bytes."""
        return bytes(self._receive(size))

    def recv_into(self, buffer: Any) -> int:
        """Receive into a buffer, and return the number of bytes."""
        piece = self._receive(len(buffer))
        buffer[: len(piece)] = piece
        return len(piece)

    def send(self, data: Any) -> int:
        """Send some of the data, and return the number of bytes."""
        link = self.link
        if not link.state.room:
            self._wait(self._can_send, self._send_timeout_s)
        with link.lock:
            if link.is_closed or link.is_over:
                raise link.error or BrokenPipeError(errno.EPIPE, "the connection is closed")
            piece = memoryview(data).cast("B")[: min(link.state.room, FRAME_BYTES)]
            link.write(data=piece if isinstance(piece.obj, bytes) else memoryview(bytes(piece)))
        if not self._is_flushed():
            self._wait(self._is_flushed, self._send_timeout_s)
        return len(piece)

    def sendall(self, data: Any) -> None:
        """Send all of the data."""
        rest = memoryview(data).cast("B")
        while rest:
            rest = rest[self.send(rest) :]

    def makefile(self, _mode: str) -> io.BufferedReader:
        """Return a reader, which keeps the link open until it is closed too."""
        self._files += 1
        return io.BufferedReader(socket.SocketIO(cast("socket.socket", self), "rb"))

    def shutdown(self, _how: int = socket.SHUT_RDWR) -> None:
        """Close both directions, and wake the threads that wait."""
        if self.link.pid == os.getpid() and not self.link.is_closed:
            with self.link.lock:
                self.link.close()
            keeper.close_later(self.link)

    def close(self) -> None:
        """Close the link as soon as no reader is open."""
        self._is_closed = True
        if not self._files:
            self.shutdown()

    def rest(self) -> None:
        """Note that no request is open, so that a loss of the link harms nobody."""
        with self.link.lock:
            self.link.is_idle = True
            if self.link.is_down:
                self.link.end()

    def reuse(self) -> bool:
        """Take an idle link into use, and return False if it is not fit for that."""
        link = self.link
        if link.pid != os.getpid():
            return False
        with link.lock:
            link.is_idle = link.is_stale or self.is_ready()
            return not link.is_idle

    def is_ready(self, *, for_sending: bool = False) -> bool:
        """Return whether a call would go on without waiting."""
        is_ready = self._can_send if for_sending else self._can_receive
        with self.link.lock:
            while not is_ready():
                if not self.link.exchange():
                    return False
        return True

    async def wait_in_loop(self, *, for_sending: bool) -> bool:
        """Wait until ``is_ready`` without a thread. Return False if the timeout has run out.

        Raises:
            NotImplementedError: this kind of event loop cannot watch sockets.
        """
        import asyncio

        link, loop = self.link, asyncio.get_running_loop()
        timer = _Timer(link, self._timeout_s or math.inf, time.monotonic())
        while True:
            with link.lock:
                if self.is_ready(for_sending=for_sending):
                    return True
                if timer.has_run_out():
                    return False
                if (carrier := link.carrier) is not None:
                    carrier.watchers += 1
                    carrier.has_reader = True
            if carrier is None:
                await asyncio.sleep(SLICE_S)
                continue
            woken, descriptor = asyncio.Event(), carrier.sock.fileno()
            alarm = loop.call_later(_slice_s(timer, LOOP_SLICE_S), woken.set)
            try:
                loop.add_reader(descriptor, woken.set)
                if carrier.backlog:
                    loop.add_writer(descriptor, woken.set)
                try:
                    await woken.wait()
                finally:
                    loop.remove_reader(descriptor)
                    loop.remove_writer(descriptor)
            finally:
                alarm.cancel()
                self._stop_watching(carrier, was_reader=True)

    def _decref_socketios(self) -> None:
        """Note that a reader is closed; ``socket.SocketIO`` calls this."""
        self._files -= 1
        if self._is_closed:
            self.close()

    def _can_receive(self) -> bool:
        return bool(self.link.state.inbox) or self.link.is_closed or self.link.is_over

    def _can_send(self) -> bool:
        return self.link.state.room > 0 or self.link.is_closed or self.link.is_over

    def _is_flushed(self) -> bool:
        return (carrier := self.link.carrier) is None or not carrier.backlog or self.link.is_closed

    def _receive(self, size: int) -> memoryview:
        link, state = self.link, self.link.state
        if not state.inbox:
            self._wait(self._can_receive, self._receive_timeout_s)
        with link.lock:
            if link.is_closed or not state.inbox:
                if link.error is not None:
                    raise link.error
                return memoryview(b"")
            piece = state.consume(size)
            if state.is_ack_due:
                link.write(state.ack())
            return piece

    def _wait(self, is_ready: Callable[[], bool], blocking_s: float) -> None:
        link, timeout_s = self.link, self._timeout_s
        if timeout_s == 0:
            raise BlockingIOError(errno.EAGAIN, "the link is not ready")
        begun_s, limit_s = time.monotonic(), timeout_s or blocking_s
        timer = None  # Most waits are over at once.
        while True:
            self._watch_once(is_ready, _slice_s(timer, SLICE_S) if timer else min(limit_s, SLICE_S))
            if is_ready():
                return
            timer = timer or _Timer(link, limit_s, begun_s)
            with link.lock:
                if not timer.has_run_out():
                    continue
            if timeout_s is None:
                raise BlockingIOError(errno.EAGAIN, "timed out")
            raise socket.timeout("timed out")

    def _watch_once(self, is_ready: Callable[[], bool], timeout_s: float) -> None:
        """Wait for the carrier, or for the other thread if that one reads the carrier."""
        link = self.link
        with link.lock:
            if is_ready():
                return
            if (carrier := link.carrier) is None or (carrier.has_reader and not carrier.backlog):
                self._followers += 1
                link.changed.wait(timeout_s)
                self._followers -= 1
                return
            reads, writes = not carrier.has_reader, bool(carrier.backlog)
            carrier.watchers += 1
            carrier.has_reader = True
        try:
            wait_ready(carrier.sock, timeout_s, reads=reads, writes=writes)
        finally:
            self._stop_watching(carrier, was_reader=reads)

    def _stop_watching(self, carrier: Carrier, *, was_reader: bool) -> None:
        with self.link.lock:
            carrier.watchers -= 1
            carrier.has_reader &= not was_reader
            if carrier.is_shut:
                carrier.shut()
            self.link.exchange()
            if self._followers:
                self.link.changed.notify_all()


def _is_interrupted() -> bool:
    """Return whether this code cleans up after Ctrl-C or ``sys.exit``."""
    is_usual = isinstance(sys.exc_info()[1], (type(None), Exception, GeneratorExit))
    return not is_usual or keeper.is_hurried()


def _slice_s(timer: _Timer, longest_s: float) -> float:
    return timer.left_s if 0 < timer.left_s < longest_s else longest_s
