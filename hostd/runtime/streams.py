"""Interactive byte streams to a process in a container: pipes or a terminal.

Nothing is buffered here: bytes are read when somebody asks, so a slow reader slows the process and
costs no memory.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import fcntl
import functools
import os
import struct
import termios
import time
from collections.abc import Callable, Iterable, Mapping, Sequence

from hostd.runtime.spawn import Stdio

CHUNK_BYTES = 65_536
WRITE_TIMEOUT_S = 60.0
"""A process that does not read its input for so long does not get the rest of it."""

PIPE_BYTES_MAX = 1 << 20
"""A process can make a pipe this large. What comes beyond that after its exit is its children's."""
DISCARD_PAUSE_S = 0.005
"""Between two reads of output that nobody wants, so that ``yes &`` cannot keep the daemon busy."""

_END_OF_FILE = b"\x04"

Take = Callable[[str, int], bytes]
"""Reads a piece of the stream with this name from this descriptor, without waiting."""
Put = Callable[[int, memoryview], int]
"""Writes to a descriptor as ``os.write`` does."""


def _wake(future: asyncio.Future[None], *_: object) -> None:
    if not future.done():
        future.set_result(None)


async def wait_readable(
    fds: Iterable[int], also: asyncio.Future[int] | None = None, *, timeout_s: float | None
) -> None:
    """Wait until one of the descriptors can be read or ``also`` is done.

    Raises:
        TimeoutError: nothing happened in time.
    """
    loop = asyncio.get_running_loop()
    woken = loop.create_future()

    wake = functools.partial(_wake, woken)
    watched = list(fds)
    for fd in watched:
        loop.add_reader(fd, wake)
    if also is not None:
        also.add_done_callback(wake)
    try:
        async with asyncio.timeout(timeout_s):
            await woken
    finally:
        for fd in watched:
            loop.remove_reader(fd)
        if also is not None:
            also.remove_done_callback(wake)


async def _wait_writable(fd: int, timeout_s: float) -> None:
    loop = asyncio.get_running_loop()
    woken = loop.create_future()
    loop.add_writer(fd, _wake, woken)
    try:
        async with asyncio.timeout(timeout_s):
            await woken
    finally:
        loop.remove_writer(fd)


class Streams:
    """The standard streams of one process. One reader and one writer at a time.

    Args:
        outputs: descriptors to read by stream name; a terminal has ``stdout`` only.
        stdin: descriptor to write to, or None; for a terminal the same as its output.
        exited: done when the process has ended; what it wrote before can still be read.
    """

    def __init__(
        self, outputs: Mapping[str, int], stdin: int | None, exited: asyncio.Future[int]
    ) -> None:
        self._outputs = dict(outputs)
        self._stdin = stdin
        self._exited = exited
        self.linger_s = 0.0
        """How long after the exit ``read`` waits for pipes that children still have."""
        self._exit_seen_s: float | None = None
        self._bytes_since_exit = dict.fromkeys(outputs, 0)
        for fd in {*outputs.values(), *([stdin] if stdin is not None else [])}:
            os.set_blocking(fd, False)

    @property
    def is_terminal(self) -> bool:
        """Whether there is a terminal, which can be resized."""
        return self._stdin is not None and self._stdin in self._outputs.values()

    @property
    def output_fds(self) -> list[int]:
        """The descriptors of the outputs that have not ended."""
        return list(self._outputs.values())

    async def read(self, take: Take | None = None) -> tuple[str, bytes] | None:
        """The next piece and its stream; None when the process has ended and all is read.

        A child that lives on with the streams of an ended process holds this up for ``linger_s``.

        Args:
            take: is called in place of ``os.read``.
        """
        while True:
            # The order matters: what a process wrote before it ended is there when we see its end.
            left_s = self._linger_left_s() if self._exited.done() else None
            for stream, fd in list(self._outputs.items()):
                if left_s == 0 and self._bytes_since_exit[stream] >= PIPE_BYTES_MAX:
                    continue
                data = _read_now(stream, fd, take)
                if data:
                    if left_s is not None:
                        self._bytes_since_exit[stream] += len(data)
                    self._outputs[stream] = self._outputs.pop(stream)  # The others come first next.
                    return stream, data
                if data == b"":
                    self._forget(stream)
            if left_s == 0 or not self._outputs:
                return None
            exited = self._exited if left_s is None else None
            with contextlib.suppress(TimeoutError):
                await wait_readable(self._outputs.values(), exited, timeout_s=left_s)

    def _linger_left_s(self) -> float:
        if self._exit_seen_s is None:
            self._exit_seen_s = time.monotonic()
        if self.is_terminal:  # The exit has hung it up.
            return 0
        return max(self._exit_seen_s + self.linger_s - time.monotonic(), 0)

    async def write(self, data: bytes, put: Put = os.write) -> bool:
        """Give bytes to the process; waits while it is slow. False when it reads no more."""
        view = memoryview(data)
        while view:
            if self._stdin is None:
                return False
            try:
                view = view[put(self._stdin, view[:CHUNK_BYTES]) :]
            except BlockingIOError:
                try:
                    await _wait_writable(self._stdin, WRITE_TIMEOUT_S)
                except TimeoutError:
                    return False
            except OSError:
                return False
        return True

    async def write_eof(self) -> None:
        """End the input: closes a pipe, types ^D at a terminal."""
        if self.is_terminal:
            await self.write(_END_OF_FILE)
        elif self._stdin is not None:
            os.close(self._stdin)
            self._stdin = None

    def resize(self, rows: int, columns: int) -> None:
        """Tell the terminal, if there is one, its size; the process gets SIGWINCH."""
        if self.is_terminal and self._stdin is not None:
            set_size(self._stdin, rows, columns)

    def take_open_pipes(self) -> list[int]:
        """Give the caller the output pipes whose end has not come."""
        if self.is_terminal:
            return []
        pipes = self.output_fds
        self._outputs.clear()
        return pipes

    def close(self) -> None:
        """Close everything; a terminal's processes get SIGHUP."""
        fds = {*self._outputs.values(), *([self._stdin] if self._stdin is not None else [])}
        self._outputs.clear()
        self._stdin = None
        for fd in fds:
            os.close(fd)

    def _forget(self, stream: str) -> None:
        fd = self._outputs.pop(stream)
        if fd != self._stdin:
            os.close(fd)


class Pipes:
    """Three pipes for a process that is about to be started; ``close`` must follow."""

    def __init__(self) -> None:
        stdin, stdout, stderr = (os.pipe2(os.O_CLOEXEC) for _ in range(3))
        for pipe in (stdin, stdout, stderr):
            open_to_all_users(pipe[0])
        self.stdio = Stdio(stdin[0], stdout[1], stderr[1])
        """The ends for that process."""
        self._ours = [stdin[1], stdout[0], stderr[0]]

    @property
    def our_ends(self) -> tuple[list[int], int]:
        """The descriptors of the outputs and of the input, until ``streams`` gives them away."""
        return self._ours[1:], self._ours[0]

    def streams(self, exited: asyncio.Future[int]) -> Streams:
        """Our ends, which are the caller's from now on."""
        (stdin, stdout, stderr), self._ours = self._ours, []
        return Streams({"stdout": stdout, "stderr": stderr}, stdin, exited)

    def close(self) -> None:
        """Close all that ``streams`` has not given away; once."""
        for fd in (self.stdio.stdin, self.stdio.stdout, self.stdio.stderr, *self._ours):
            os.close(fd)


def open_to_all_users(pipe: int) -> None:
    """Let a container's users open a pipe by a path such as ``/dev/stderr``.

    That path leads through ``/proc/self/fd``, where the kernel checks the pipe's own mode. Nobody
    gets there who may not inspect a process that has the pipe.
    """
    os.fchmod(pipe, 0o666)


def discard_until_end(pipes: Sequence[int], on_end: Callable[[], None]) -> None:
    """Read pipes and drop their bytes, until their last writers have gone. Then close them."""
    loop = asyncio.get_running_loop()
    left = set(pipes)

    def discard(fd: int) -> None:
        loop.remove_reader(fd)
        if _read_now("", fd, None) != b"":
            loop.call_later(DISCARD_PAUSE_S, loop.add_reader, fd, discard, fd)
            return
        os.close(fd)
        left.remove(fd)
        if not left:
            on_end()

    for fd in pipes:
        loop.add_reader(fd, discard, fd)


def set_size(fd: int, rows: int, columns: int) -> None:
    """Set a terminal's size, within what the kernel's field holds."""
    rows, columns = (max(1, min(n, 0xFFFF)) for n in (rows, columns))
    with contextlib.suppress(OSError):
        fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))


def _read_now(stream: str, fd: int, take: Take | None) -> bytes | None:
    """Bytes, b"" at the end, or None when there is nothing yet."""
    try:
        return os.read(fd, CHUNK_BYTES) if take is None else take(stream, fd)
    except BlockingIOError:
        return None
    except OSError as error:
        if error.errno == errno.EIO:  # A terminal whose other side is closed (pty(7)).
            return b""
        raise
