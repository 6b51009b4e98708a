"""From a container's pipes to lines: bounded in memory, in line length and in total.

A container writes into pipes that this process made; nothing goes through files of the image. Lines
are handed on in small steps (``pacing.py``), and only while the sink has room. A container that is
faster waits in its own ``write``.

A container that may outlive the daemon gets named pipes of our run directory, opened for reading
and writing: so there is always a reader, itself, and while there is no daemon it waits when a pipe
is full instead of dying of SIGPIPE. The next daemon opens them again. The end is seen all the same:
our own end is for reading only.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import select
import sys
import termios
from collections import deque
from collections.abc import Callable
from pathlib import Path

from hostd.clock import Clock
from hostd.runtime.logs.lines import STREAMS, SYSTEM, LineStream, Recorder
from hostd.runtime.logs.mask import Mask
from hostd.runtime.logs.pacing import FULL_SINK_REST_S, call_in_turn
from hostd.runtime.spec import OutputSink
from hostd.runtime.streams import open_to_all_users

REDRAW_S = 2.0
"""A line that is redrawn with CR and has no end yet is handed on this often, as it looks then."""


class OutputPipe:
    """One stream of a container, from its pipe to the sink."""

    def __init__(self, lines: LineStream, fds: tuple[int, int]) -> None:
        """``fds``: the end to read, without waiting, and the container's, -1 when it has it."""
        self.lines = lines
        self._fd, self.write_fd = fds
        self._loop = asyncio.get_running_loop()
        self._is_watched = False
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

    def watch(self, on_data: Callable[[OutputPipe], None]) -> None:
        """Call back whenever the pipe can be read."""
        if self.is_open and not self._is_watched:
            self._is_watched = True
            self._loop.add_reader(self._fd, on_data, self)

    def unwatch(self) -> None:
        """Undo ``watch``."""
        if self._is_watched:
            self._is_watched = False
            self._loop.remove_reader(self._fd)

    def written_bytes(self) -> int:
        """Return how many bytes the container has written until now."""
        in_pipe = fcntl.ioctl(self._fd, termios.FIONREAD, bytes(4)) if self.is_open else b""
        return self.lines.taken_bytes + int.from_bytes(in_pipe, sys.byteorder)

    def read(self) -> bool:
        """Take what the pipe has, and return False at its end."""
        try:
            return self.is_open and self.lines.read_from(self._fd)
        except BlockingIOError:
            return True

    def step(self, mark: int) -> float:
        """Hand on some lines that were read, and return how long the reader must rest."""
        if self._redraw is not None and b"\n" in self.lines.unread:
            self._redraw.cancel()  # It was for a line that ends here.
            self._redraw = None
        rest_s = self.lines.step(mark)
        if self._redraw is None and self.lines.splitter.has_redraw:
            self._redraw = self._loop.call_later(REDRAW_S, self._show_redraw)
        return rest_s

    def drain(self) -> None:
        """Hand on what is in the pipe now, without a rest. The last read may find its end."""
        until = self.written_bytes()
        while self.is_open:
            is_last = self.lines.size >= until
            if not self.read():
                self.close()
            if not self.lines.unread:
                break
            self.lines.hand_on_unread()
            if is_last:
                break

    def close(self) -> None:
        """Close both ends, and hand on what was read."""
        self.close_write_end()
        if self.is_open:
            self.unwatch()
            os.close(self._fd)
            self._fd = -1
            self.lines.close()

    def _show_redraw(self) -> None:
        self._redraw = None
        self.lines.show_redraw()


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
            open_to_all_users(found[name][0])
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
        mask: Mask | None = None,
    ) -> None:
        """Make or open the pipes.

        Args:
            sink: gets the lines.
            clock: for their times.
            bytes_max: of both streams together.
            directory: where named pipes are, which outlive this process; None: unnamed ones.
            is_adopted: they are there, and the container has its ends.
            logged_until_us: the time of the last line that the sink has from an earlier daemon.
            mask: hides the container's secrets in its lines.

        Raises:
            OSError: they are not.
        """
        self.mask = mask or Mask()
        self._sink = sink
        self._clock = clock
        recorder = Recorder(sink, clock=clock, bytes_max=bytes_max, mask=mask)
        self._budget = recorder.budget
        self._pipes = [
            OutputPipe(recorder.streams[name], fds)
            for name, fds in _open_pipes(directory, is_adopted=is_adopted).items()
        ]
        self._readable = select.poll()
        for pipe in self._pipes:
            self._readable.register(pipe.read_fd, select.POLLIN)
        self._in_turn = list(self._pipes)
        """The stream that had data first comes first, so an error follows the flood before it."""
        self._is_sink_full = recorder.is_sink_full
        self._is_reading = False
        self._rest: asyncio.TimerHandle | None = None
        self._waiters = deque[tuple[dict[OutputPipe, int], Callable[[], None]]]()
        """Each callback waits until so many bytes of each stream have been handed on."""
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
        self._is_reading = True
        self._go_on(0.0)

    def pause(self) -> None:
        """Read no more: the rest is the next daemon's."""
        self._is_reading = False
        for pipe in self._in_turn:
            pipe.unwatch()
            pipe.lines.hand_on_unread()
        if self._waiters:
            self.drain(flush=False)
        self._budget.release()

    def drain(self, *, flush: bool) -> None:
        """Hand on what is in both pipes now. After a flood, that pauses the event loop."""
        for pipe in self._in_turn:
            pipe.drain()
            if flush:
                pipe.lines.flush()
        self._budget.release()
        self._notify()

    def when_drained(self, callback: Callable[[], None]) -> None:
        """Call back when all that was written until now is handed on; at once if that is little.

        Callbacks keep their order.
        """
        stdout, stderr = self._pipes[0].lines, self._pipes[1].lines
        if not (self._waiters or stdout.unread or stderr.unread or self._readable.poll(0)):
            # Most inputs of a function print nothing, and this costs them one system call.
            stdout.flush()
            stderr.flush()
            self._budget.release()
            callback()
            return
        self._waiters.append(({pipe: pipe.written_bytes() for pipe in self._pipes}, callback))
        self._notify()
        while self._waiters and self._is_reading and self._rest is None and self._step():
            pass
        if self._waiters and not self._is_reading:
            self.drain(flush=False)

    def finish(self) -> None:
        """Read on even if the sink is full, because the container has ended."""
        self._is_sink_full = lambda: False

    def close(self) -> None:
        """Read what is there and end, whoever still holds a pipe."""
        for pipe in self._in_turn:
            pipe.drain()
            pipe.close()
        self._notify()

    def discard(self) -> None:
        """Close everything and hand nothing on: the container was never made."""
        for pipe in self._pipes:
            pipe.close()

    def note(self, text: str) -> None:
        """Hand on a line of hostd itself."""
        self._sink.line(SYSTEM, text.encode(), self._clock.wall_us())

    def _on_data(self, pipe: OutputPipe) -> None:
        if pipe is not self._in_turn[0]:
            self._in_turn.reverse()
        self._step()

    def _step(self) -> bool:
        """Hand on some lines, and return whether there were any."""
        if self._is_sink_full():
            self._go_on(FULL_SINK_REST_S)
            return False
        if self._next_pipe() is None:
            # The first stream is read last, so it has all that was written before the other's data.
            at_end = [each for each in reversed(self._in_turn) if not each.read()]
            if self._next_pipe() is None:  # Closing hands on a last line without a newline.
                for each in reversed(at_end):
                    each.close()
        pipe = self._next_pipe()
        marks = self._waiters[0][0] if self._waiters else {}
        self._go_on(0.0 if pipe is None else pipe.step(marks.get(pipe, 0)))
        self._notify()
        return pipe is not None

    def _next_pipe(self) -> OutputPipe | None:
        return next((pipe for pipe in self._in_turn if pipe.lines.unread), None)

    def _go_on(self, rest_s: float) -> None:
        """Arrange the next step, which follows a rest or new data."""
        if rest_s or self._next_pipe() is not None:
            for pipe in self._pipes:
                pipe.unwatch()
            self._rest = asyncio.get_running_loop().call_later(rest_s, call_in_turn, self._end_rest)
        else:
            for pipe in self._in_turn:
                pipe.watch(self._on_data)

    def _end_rest(self) -> None:
        self._rest = None
        if self._is_reading and not self.ended.done():
            self._step()

    def _notify(self) -> None:
        """Call the waiters whose lines were handed on, and announce the end of both streams."""
        while self._waiters:
            marks = self._waiters[0][0].items()
            if any(pipe.is_open and pipe.lines.size < mark for pipe, mark in marks):
                break
            _, callback = self._waiters.popleft()
            for pipe, mark in marks:
                if pipe.lines.size == mark:
                    pipe.lines.flush()
            self._budget.release()
            callback()
        if self.ended.done() or any(pipe.is_open for pipe in self._pipes):
            return
        self._budget.release()
        self.ended.set_result(None)
