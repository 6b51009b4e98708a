"""hostd-fs's end of the control connection: to this daemon, and to the next one.

When the connection ends, hostd-fs goes on to serve what is on this host and calls again, 20 times a
second. Whoever reads something absent waits for the next daemon meanwhile, within the same time
limit as always. When none has come for a minute, ``is_needed`` is asked, once a minute: hostd-fs
ends when nobody needs it.
"""

from __future__ import annotations

import contextlib
import itertools
import os
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Final

import msgspec
import trio

from hostd.errors import BlobMissingError, TimeoutError
from hostd.fs import control
from hostd.ids import Digest
from hostd.log import get_logger

log = get_logger(__name__)

REPLY_MARGIN_S: Final = 300.0
"""A living daemon pings, and itself ends a fetch that makes no progress. So a reader gives up only
when no daemon has spoken for this long and the fetch timeout. A start on a busy disk takes minutes.
"""

DAEMONS_MAX: Final = 5
"""A read fails when so many daemons in a row have ended without answering it."""

NOTES_MAX: Final = 1_000
"""Messages that wait to be sent and that nobody waits for; more are dropped."""

CALL_EVERY_S: Final = 0.05
ALONE_MAX_S: Final = 60.0
"""Without a daemon; then again after as long."""

reading_thread = ContextVar("reading_thread", default=0)
"""The thread whose look-up or open this task answers."""

Obey = Callable[[control.ToServer], control.Message | None]
"""Does what the daemon says; returns the answer, if it has one."""


class DaemonLink:
    """Asks the daemon for blobs, and is told about images."""

    def __init__(self, socket: Path, *, fetch_timeout_s: float) -> None:
        self._socket = socket
        self._fetch_timeout_s = fetch_timeout_s
        self._stream: trio.SocketStream | None = None
        self._linked = trio.Event()
        """Replaced by another one when the daemon is lost."""
        self._lost = trio.Event()
        """Replaced by another one when a daemon is found."""
        self._tokens = itertools.count(1)
        self._waiting: dict[int, trio.MemorySendChannel[str | None]] = {}
        self._limits: set[trio.CancelScope] = set()
        self._sending = trio.Lock()
        self._notes, self._noted = trio.open_memory_channel[control.Message](NOTES_MAX)

    async def call(self) -> None:
        """Connect, and say that this process serves.

        Raises:
            OSError: no daemon listens.
        """
        self._stream = await trio.open_unix_socket(str(self._socket))
        await self._send(control.Ready(pid=os.getpid()))
        if self._lost.is_set():
            self._lost = trio.Event()
        self._linked.set()

    async def wait_until(self, *, is_linked: bool) -> None:
        """Return when there is a daemon, or when it has been lost."""
        await (self._linked if is_linked else self._lost).wait()

    async def run(self, obey: Obey, is_needed: Callable[[], Awaitable[bool]]) -> None:
        """Obey one daemon after the other, until one says stop or nobody needs this process."""
        while self._stream is not None:
            try:
                if await self._is_stopped(self._stream, obey):
                    return
            finally:
                await trio.aclose_forcefully(self._stream)
            log.warning("the daemon is gone")
            self._linked = trio.Event()
            self._lost.set()
            for waiting in self._waiting.values():
                waiting.send_nowait(None)
            if not await self._call_again(is_needed):
                return

    async def _call_again(self, is_needed: Callable[[], Awaitable[bool]]) -> bool:
        """Whether there is a daemon again."""
        asked_s = trio.current_time()
        while True:
            await trio.sleep(CALL_EVERY_S)
            with contextlib.suppress(OSError):
                await self.call()
                return True
            if trio.current_time() - asked_s > ALONE_MAX_S:
                if not await is_needed():
                    log.info("nobody needs hostd-fs any more")
                    return False
                asked_s = trio.current_time()

    async def _is_stopped(self, stream: trio.SocketStream, obey: Obey) -> bool:
        """Obey until the daemon says stop (True) or hangs up."""
        buffer = bytearray()
        with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            async for chunk in stream:
                buffer += chunk
                while (end := buffer.find(b"\n")) >= 0:
                    message = control.decode_to_server(bytes(buffer[:end]))
                    del buffer[: end + 1]
                    if isinstance(message, control.Stop):
                        return True
                    if isinstance(message, control.Ping):
                        self._extend_limits()
                    if isinstance(message, control.FetchDone):
                        if (waiting := self._waiting.get(message.token)) is not None:
                            waiting.send_nowait(message.problem)
                    elif (answer := obey(message)) is not None:
                        await self._send(answer)
                if len(buffer) > control.LINE_BYTES_MAX:
                    raise msgspec.DecodeError(f"line of over {control.LINE_BYTES_MAX} bytes")
        return False

    def _extend_limits(self) -> None:
        for limit in self._limits:
            limit.deadline = trio.current_time() + self._fetch_timeout_s + REPLY_MARGIN_S

    async def _send(self, message: control.Message) -> None:
        """Send one message, whole; to a daemon that is gone it is lost."""
        async with self._sending:
            with contextlib.suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                if self._stream is not None:
                    await self._stream.send_all(control.encode(message))

    async def fetch(self, d: Digest, chunk: int | None = None) -> None:
        """Have the daemon bring a blob, or a chunk of it; the next one, if this one dies.

        Raises:
            BlobMissingError: it could not; the text says why.
            TimeoutError: none answered.
        """
        problem: str | None = None
        with trio.move_on_after(self._fetch_timeout_s + REPLY_MARGIN_S) as limit:
            self._limits.add(limit)
            try:
                for _ in range(DAEMONS_MAX):
                    if (problem := await self._ask(d, chunk)) is not None:
                        break
            finally:
                self._limits.remove(limit)
        if problem is None:
            raise TimeoutError(f"no daemon answered about blob {d}", blob=d)
        if problem:
            raise BlobMissingError(problem, blob=d)

    async def _ask(self, d: Digest, chunk: int | None) -> str | None:
        """What went wrong, or nothing; None when the daemon was lost."""
        while not self._linked.is_set():
            await self._linked.wait()
        # No await until we are among those who are told of a loss.
        token = next(self._tokens)
        if chunk is None:
            token |= reading_thread.get() << control.THREAD_SHIFT
        # Room for the answer and for the loss of the daemon after it.
        sender, receiver = trio.open_memory_channel[str | None](2)
        self._waiting[token] = sender
        try:
            await self._send(control.Fetch(token=token, blob=d, chunk=chunk))
            return await receiver.receive()
        finally:
            del self._waiting[token]

    def released(self, d: Digest) -> None:
        """Tell the daemon that nobody has a big blob open; it only saves work to know."""
        with contextlib.suppress(trio.WouldBlock):
            self._notes.send_nowait(control.Released(blob=d))

    async def send_notes(self) -> None:
        """Send what handlers left to be sent, for ever."""
        async for message in self._noted:
            await self._send(message)
