"""The daemon's side of the carrier: it starts and watches the process, and hands sockets to it."""

from __future__ import annotations

import asyncio
import itertools
import os
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Final

from hostd.carrier.joints import id_of
from hostd.carrier.messages import (
    COUNTS_BYTES,
    HEARTBEAT,
    SLOTS,
    STOPS,
    Carry,
    Certificate,
    Drop,
    Ended,
    Link,
    Message,
    Secure,
    Stream,
    map_counts,
)
from hostd.linux import libc
from hostd.log import get_logger

log = get_logger(__name__)

PROGRAM: Final = "hostd.carrier.program"
START_S = 5.0
"""A new TLS connection waits so long for a carrier that starts."""
RESTART_S = 5.0
"""This is the least time between two starts. The daemon does the carrier's work meanwhile."""
LOOK_S = 1.0
SILENT_LOOKS = 30
"""The carrier is killed when its heartbeat has stood still for so many looks."""
STOP_S: Final = 2.0


@dataclass(frozen=True)
class Identity:
    """What one port shows in a TLS handshake. ``Certificate`` explains the fields."""

    port: str
    pems: Mapping[str, bytes]
    authority: str = ""


@dataclass(frozen=True)
class Secured:
    """A TLS connection in the carrier."""

    plain: socket.socket
    """Its plain bytes. The holder closes this socket, and calls ``drop``."""
    _link: Link
    _number: int

    def drop(self, after_s: float = 0.0) -> None:
        """End the connection after so many seconds, whatever it has not sent by then."""
        self._link.send(Drop(self._number, after_s))


class _Process:
    """One run of the carrier's program."""

    def __init__(self) -> None:
        with ExitStack() as stack, ExitStack() as undo:
            memory = libc.memfd_create("carrier")
            stack.callback(os.close, memory)
            os.posix_fallocate(memory, 0, COUNTS_BYTES)
            self.counts = map_counts(memory)
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            stack.enter_context(theirs)
            undo.enter_context(ours)
            self.child = subprocess.Popen(
                [sys.executable, "-S", "-P", "-m", PROGRAM, str(memory)],
                stdin=theirs.fileno(),
                stdout=2,
                pass_fds=(memory,),
                env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)},
                process_group=0,  # Ctrl-C is for the daemon.
            )
            undo.pop_all()
        self.link = Link(ours, self._hear, self._lose)
        self.is_ready = False
        self.has_answered = asyncio.Event()
        """It is set when the process is ready, or has ended."""
        self.reaped: asyncio.Future[object] | None = None
        self.free_slots = list(range(SLOTS))
        self.streams: dict[int, asyncio.Future[Ended]] = {}
        self.pems: dict[tuple[str, str], bytes] = {}
        self._loop = asyncio.get_running_loop()
        self._timer = self._loop.call_later(LOOK_S, self._look, 0, 0)

    def end(self, grace_s: float) -> asyncio.Future[object]:
        """Close the link, and kill the process if it does not end in time. Its streams are cut."""
        if self.reaped is None:
            self.is_ready = False
            self.has_answered.set()
            self._timer.cancel()
            self.link.close()
            for slot, ending in self.streams.items():
                ending.set_result(Ended(slot, "cut"))
            self.streams.clear()
            self.reaped = self._loop.run_in_executor(None, self._reap, grace_s)
        return self.reaped

    def _reap(self, grace_s: float) -> object:
        with suppress(subprocess.TimeoutExpired):
            return self.child.wait(grace_s)
        self.child.kill()
        with suppress(subprocess.TimeoutExpired):
            return self.child.wait(STOP_S)
        return None

    def _hear(self, message: Message, _descriptors: list[int]) -> None:
        if isinstance(message, Ended):
            self.streams.pop(message.slot).set_result(message)
        else:
            self.is_ready = True
            self.has_answered.set()

    def _lose(self) -> None:
        log.warning("the carrier of web connections has died", streams=len(self.streams))
        self.end(0.0)

    def _look(self, last_beat: int, silent_looks: int) -> None:
        # Looks are counted, so that a pause of the whole machine is not taken for a hang.
        beat = self.counts[HEARTBEAT]
        silent_looks = silent_looks + 1 if beat == last_beat else 0
        if silent_looks < SILENT_LOOKS:
            self._timer = self._loop.call_later(LOOK_S, self._look, beat, silent_looks)
        else:
            log.warning("the carrier of web connections hangs", streams=len(self.streams))
            self.end(0.0)


class Carrier:
    """Starts the process when it is first needed. Whatever it refuses, the caller does itself."""

    def __init__(self) -> None:
        self._process: _Process | None = None
        self._next_start_s = 0.0
        self._numbers = itertools.count()

    def wake(self) -> bool:
        """Return whether the carrier takes work now, and start it if it does not run."""
        is_gone = self._process is None or self._process.reaped is not None
        if is_gone and time.monotonic() >= self._next_start_s:
            self._next_start_s = time.monotonic() + RESTART_S
            try:
                self._process = _Process()
            except OSError as error:
                log.warning("the carrier of web connections cannot start", why=str(error))
        return self._process is not None and self._process.is_ready

    async def wait_ready(self) -> bool:
        """Return whether the carrier takes work, after a wait for its start."""
        if not self.wake() and self._process is not None:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._process.has_answered.wait(), START_S)
        return self._process is not None and self._process.is_ready

    async def close(self) -> None:
        """End the process for good."""
        self._next_start_s = float("inf")
        if self._process is not None:
            await self._process.end(STOP_S)

    async def carry(self, source: int, sink: int, stream: Stream) -> Ended | None:
        """Have a stream passed on between two non-blocking sockets, and return how it has ended.

        The caller must not read the source or write the sink meanwhile. Both are shut down if the
        stream is cut or this call is cancelled. The stream's filter has its counts in any case.

        Returns:
            None if the carrier cannot take the stream, and has touched neither socket.
        """
        process = self._process
        if process is None or not process.is_ready or not process.free_slots:
            return None
        with ExitStack() as stack:
            slot = process.free_slots[-1]
            at = 2 * slot
            process.counts[STOPS + slot] = 0
            if stream.filter is not None:
                process.counts[at], process.counts[at + 1] = stream.filter.counts()
            try:
                held = [stack.enter_context(_copy(each)) for each in (source, sink)]
                with ExitStack() as undo:
                    sent = [undo.enter_context(_copy(each)) for each in (source, sink)]
                    process.link.send(Carry(slot, stream), sent)
                    undo.pop_all()
            except OSError, ValueError:
                return None
            process.free_slots.pop()
            ending = process.streams[slot] = asyncio.get_running_loop().create_future()
            ended = None
            try:
                ended = await asyncio.shield(ending)
            finally:
                # Both take effect at once, whatever the carrier is doing.
                process.counts[STOPS + slot] = 1
                for each in held if ended is None or ended.outcome == "cut" else ():
                    with suppress(OSError):
                        each.shutdown(socket.SHUT_RDWR)
                if stream.filter is not None:
                    stream.filter.set_counts(process.counts[at], process.counts[at + 1])
                ending.add_done_callback(lambda _: process.free_slots.append(slot))
        return None if ended.outcome == "refused" else ended

    def secure(
        self, connection: socket.socket, identity: Identity, server_name: str | None = None
    ) -> Secured | None:
        """Give a connection to the carrier, which speaks TLS on it; with a name, as the client.

        Returns:
            None if the carrier cannot take it. The connection is still the caller's then.
        """
        process = self._process
        if process is None or not process.is_ready:
            return None
        try:
            for name, pem in identity.pems.items():
                if process.pems.get((identity.port, name)) != pem:
                    process.link.send(Certificate(identity.port, name, pem, identity.authority))
                    process.pems[identity.port, name] = pem
            plain, theirs = socket.socketpair()
        except OSError, ValueError:
            return None
        plain.setblocking(False)
        number = next(self._numbers)
        order = Secure(number, identity.port, server_name, id_of(plain.fileno()))
        process.link.send(order, (connection, theirs))
        return Secured(plain, process.link, number)


def _copy(descriptor: int) -> socket.socket:
    return socket.socket(fileno=os.dup(descriptor))
