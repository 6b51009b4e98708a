"""From a container's pipes to lines: bounded in memory, in line length and in total.

A container writes into pipes that this process made; nothing goes through files of the image. One
read takes at most a pipe's worth, so a flood from one container cannot starve the event loop; a
container that is faster than the daemon waits in its own ``write``.

A container that may outlive the daemon gets named pipes of our run directory, opened for reading
and writing: so there is always a reader, itself, and while there is no daemon it waits when a pipe
is full instead of dying of SIGPIPE. The next daemon opens them again. The end is seen all the same:
our own end is for reading only.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Callable
from pathlib import Path

from hostd.clock import Clock
from hostd.runtime.logs.lines import STREAMS, SYSTEM, LineStream, Recorder
from hostd.runtime.spec import OutputSink

REDRAW_S = 2.0
"""A line that is redrawn with CR and has no end yet is handed on this often, as it looks then."""


class OutputPipe:
    """One stream of a container, from its pipe to the sink."""

    def __init__(self, lines: LineStream, fds: tuple[int, int]) -> None:
        """``fds``: the end to read, without waiting, and the container's, -1 when it has it."""
        self._lines = lines
        self._fd, self.write_fd = fds
        self._loop: asyncio.AbstractEventLoop | None = None
        self._at_eof: Callable[[], None] | None = None
        self._redraw: asyncio.TimerHandle | None = None

    @property
    def is_open(self) -> bool:
        """Whether more may come."""
        return self._fd >= 0

    @property
    def read_fd(self) -> int:
        """Our end."""
        return self._fd

    def close_write_end(self) -> None:
        """The container has its copy; ours would keep the pipe open for ever."""
        if self.write_fd >= 0:
            os.close(self.write_fd)
            self.write_fd = -1

    def begin(self, at_eof: Callable[[], None]) -> None:
        """Read on the running loop from now on; ``at_eof`` is called once, at the end."""
        self._at_eof = at_eof
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._fd, self._read)

    def pause(self) -> None:
        """Read no more: the rest is the next daemon's."""
        if self._loop is not None and self._fd >= 0:
            self._loop.remove_reader(self._fd)

    def drain(self, *, flush: bool) -> None:
        """Hand on what is in the pipe now; with ``flush`` also text without a newline."""
        # Two reads empty a pipe that was full; a writer that goes on gets no third.
        for _ in range(2):
            if self._fd < 0 or not self._read():
                break
        if flush:
            self._lines.flush()

    def close(self) -> None:
        """Stop reading; what is still in the pipe is read first."""
        self.close_write_end()
        self.drain(flush=True)
        self._end()

    def discard(self) -> None:
        """Close both ends unread."""
        self.close_write_end()
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
        self._lines.close()

    def _read(self) -> bool:
        try:
            data = self._lines.read_from(self._fd)
        except BlockingIOError:
            return False
        if not data:
            self._end()
            return False
        if self._redraw is not None and b"\n" in data:
            self._redraw.cancel()  # It was for a line that has ended.
            self._redraw = None
        if self._redraw is None and self._loop is not None and self._lines.splitter.has_redraw:
            self._redraw = self._loop.call_later(REDRAW_S, self._show_redraw)
        return True

    def _show_redraw(self) -> None:
        self._redraw = None
        self._lines.show_redraw()

    def _end(self) -> None:
        if self._fd < 0:
            return
        if self._loop is not None:
            self._loop.remove_reader(self._fd)
        os.close(self._fd)
        self._fd = -1
        self._lines.close()
        if self._at_eof is not None:
            self._at_eof()


def _open_pipes(directory: Path | None, *, is_adopted: bool) -> dict[str, tuple[int, int]]:
    """The end to read and the container's end of each stream."""
    found: dict[str, tuple[int, int]] = {}
    with contextlib.ExitStack() as undo:
        for name in STREAMS:
            if directory is None:
                found[name] = ends = os.pipe2(os.O_CLOEXEC)
                os.set_blocking(ends[0], False)
            else:
                path = directory / name
                if not is_adopted:
                    os.mkfifo(path, 0o600)
                reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
                undo.callback(os.close, reader)
                writer = -1
                if not is_adopted:
                    writer = os.open(path, os.O_RDWR | os.O_CLOEXEC)
                    undo.callback(os.close, writer)
                found[name] = (reader, writer)
        undo.pop_all()
    return found


class ContainerOutput:
    """Both streams of a container and the promise that they end."""

    def __init__(
        self,
        sink: OutputSink,
        *,
        clock: Clock,
        bytes_max: int,
        directory: Path | None = None,
        is_adopted: bool = False,
        logged_until_us: int = 0,
    ) -> None:
        """Make or open the pipes.

        Args:
            sink: gets the lines.
            clock: for their times.
            bytes_max: of both streams together.
            directory: where named pipes are, which outlive this process; None: unnamed ones.
            is_adopted: they are there, and the container has its ends.
            logged_until_us: the time of the last line that the sink has from an earlier daemon.

        Raises:
            OSError: they are not.
        """
        self._sink = sink
        self._clock = clock
        recorder = Recorder(sink, clock=clock, bytes_max=bytes_max)
        self._budget = recorder.budget
        self._pipes = [
            OutputPipe(recorder.streams[name], fds)
            for name, fds in _open_pipes(directory, is_adopted=is_adopted).items()
        ]
        if directory is not None:
            recorder.keep_in(directory, "", logged_until_us=logged_until_us)
        self.ended: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    @property
    def write_fds(self) -> tuple[int, int]:
        """What becomes descriptors 1 and 2 of the container."""
        return self._pipes[0].write_fd, self._pipes[1].write_fd

    @property
    def read_fds(self) -> tuple[int, int]:
        """Our ends. While somebody has copies, what is in the pipes stays there."""
        return self._pipes[0].read_fd, self._pipes[1].read_fd

    def begin(self) -> None:
        """The container holds the other ends now: close ours and read."""
        for pipe in self._pipes:
            pipe.close_write_end()
            pipe.begin(self._one_ended)

    def pause(self) -> None:
        """Read no more: the rest is the next daemon's."""
        for pipe in self._pipes:
            pipe.pause()
        self._budget.release()

    def drain(self, *, flush: bool) -> None:
        """Hand on what is in both pipes now."""
        for pipe in self._pipes:
            pipe.drain(flush=flush)
        self._budget.release()

    def close(self) -> None:
        """Read what is there and end, whoever still holds a pipe."""
        for pipe in self._pipes:
            pipe.close()
        self._one_ended()

    def discard(self) -> None:
        """Close everything and hand nothing on: the container was never made."""
        for pipe in self._pipes:
            pipe.discard()

    def note(self, text: str) -> None:
        """Hand on a line of hostd itself."""
        self._sink.line(SYSTEM, text.encode(), self._clock.wall_us())

    def _one_ended(self) -> None:
        if self.ended.done() or any(pipe.is_open for pipe in self._pipes):
            return
        self._budget.release()
        self.ended.set_result(None)
