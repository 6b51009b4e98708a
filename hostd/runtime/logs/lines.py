"""Turns the bytes that a container writes into timed lines, without losing any to kill -9.

Within one container the times of lines rise strictly, so a container and a time name a line.

For a container that outlives the daemon, each stream has a *checkpoint file*. Bytes move from the
pipe into that file with one splice(2), so they are always in one of the two. Before the daemon
hands lines on, it writes their place and their first time into the file's header. The next daemon
repeats the interrupted step with the same times, and skips the lines that its sink has already.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import struct
import time
from collections import deque
from pathlib import Path

from hostd.clock import Clock
from hostd.runtime.logs.mask import CONTEXT_BYTES, Mask
from hostd.runtime.logs.pacing import FULL_SINK_REST_S, STEP_LINES, Pace, fullness_of
from hostd.runtime.spec import OutputSink

SYSTEM = "system"
STREAMS = ("stdout", "stderr")

LINE_BYTES_MAX = 65_536
"""Longer lines come in pieces: a line is one record everywhere behind this point."""

END_BYTES_MAX = 128 * 1024
END_LINES_MAX = 2_000
END_EVERY_S = 5.0
"""Beyond a container's limit, so much of its latest output is handed on so often."""
TOO_FAST = b"the output is beyond its limit and too fast, so the next lines may be dropped"

READ_BYTES = 65_536
"""A Linux pipe's default capacity."""

CHECKPOINT_BYTES_MAX = 128 * 1024
"""A checkpoint file that has grown to this size is replaced by one without the finished lines."""

_HEADER = struct.Struct("<4Q")
"""Four numbers: the offset in the stream of the file's first byte; the offsets at which the lines
that are being handed on begin and end; and the time of the first of those lines."""


class LineSplitter:
    """Cuts a byte stream into lines of at most ``LINE_BYTES_MAX``, and masks them. Pure.

    All that is stored or shown of a container's output passes here, so nothing else masks it.
    """

    def __init__(self, mask: Mask | None = None) -> None:
        self._mask = mask or Mask()
        self._partial = b""
        self._before = b""
        """The last bytes that were handed on of the line that has no end yet. A secret that began
        there is still recognised, so that its rest is hidden."""
        self._is_redrawn = False
        """An earlier state of the line that has no end yet was handed on."""

    def feed(self, data: bytes) -> list[bytes]:
        """Take more bytes; return the lines that are complete now."""
        self._partial += data
        parts = self._take(self._partial.rfind(b"\n") + 1).split(b"\n")[:-1]
        if parts and self._is_redrawn:
            self._is_redrawn = False
            parts[:1] = _last_state(parts[0])
        lines = [piece for line in parts for piece in _pieces(line)]
        while len(self._partial) >= LINE_BYTES_MAX:
            open_end = self._mask.open_end(self._partial[:LINE_BYTES_MAX])
            lines += _pieces(self._take(LINE_BYTES_MAX - open_end))
        return lines

    def flush(self, *, is_last: bool = False) -> list[bytes]:
        """What came after the last newline, unless more may come and it ends within a secret."""
        if not is_last and self._ends_within_secret():
            return []
        rest = self._take(len(self._partial))
        if self._is_redrawn:
            self._is_redrawn = False
            return _last_state(rest)
        return _pieces(rest) if rest else []

    def _ends_within_secret(self) -> bool:
        return bool(self._partial) and self._mask.open_end(self._before + self._partial) > 0

    def _take(self, count: int) -> bytes:
        """Remove the first bytes of ``partial``, and return them masked."""
        if not count:
            return b""
        data, start = self._before + self._partial, len(self._before)
        end = start + count
        self._partial = data[end:]
        self._before = data[max(end - CONTEXT_BYTES, 0) : end].rpartition(b"\n")[2]
        return self._mask.hide(data, start, end)

    @property
    def partial(self) -> bytes:
        """The bytes that are not part of a complete line yet."""
        return self._partial

    @property
    def has_redraw(self) -> bool:
        """Whether the text after the last newline returns to the start of its line."""
        return b"\r" in self._partial

    def take_redraw(self) -> list[bytes]:
        """The latest state of a line that is being redrawn, if there is one."""
        if not self.has_redraw or self._ends_within_secret():
            return []
        self._is_redrawn = True
        return _last_state(self._take(len(self._partial)))


def _last_state(line: bytes) -> list[bytes]:
    return [state for state in line.split(b"\r") if state.strip()][-1:]


def _pieces(line: bytes) -> list[bytes]:
    if len(line) <= LINE_BYTES_MAX:
        return [line]
    return [line[n : n + LINE_BYTES_MAX] for n in range(0, len(line), LINE_BYTES_MAX)]


class Budget:
    """Hands on the beginning of a container's output, and beyond the limit its latest lines.

    Both streams share it. Output of less than ``END_BYTES_MAX`` in ``END_EVERY_S`` is never held.
    """

    def __init__(self, sink: OutputSink, bytes_max: int) -> None:
        self._sink = sink
        self._bytes_max = bytes_max
        self._left = bytes_max
        self._end_bytes_max = min(END_BYTES_MAX, bytes_max // 4)
        self._refilled_s = time.monotonic()
        self._is_announced = False
        self.announces_holding = False
        """Held lines go down with a killed daemon, so a log that outlives it gets a note first."""
        self._end: deque[tuple[str, bytes, int]] = deque()
        self._end_bytes = 0
        self._dropped = 0
        self._dropped_us = 0
        self._timer: asyncio.TimerHandle | None = None

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """Hand on a line, or hold it until ``release``."""
        self._left -= len(text) + 1
        if self._left < 0 and self._timer is None:
            self._refill(len(text) + 1)
        if self._left >= 0:
            self._sink.line(stream, text, at_us)
            return
        self._end.append((stream, text, at_us))
        self._end_bytes += len(text) + 1
        while self._end_bytes > self._end_bytes_max or len(self._end) > END_LINES_MAX:
            _, oldest, self._dropped_us = self._end.popleft()
            self._end_bytes -= len(oldest) + 1
            self._dropped += len(oldest) + 1
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(END_EVERY_S, self.release)
            if self.announces_holding and not self._is_announced:
                self._is_announced = True
                self._sink.line(SYSTEM, TOO_FAST, at_us)

    def _refill(self, needed_bytes: int) -> None:
        if (now_s := time.monotonic()) >= self._refilled_s + END_EVERY_S:
            self._refilled_s = now_s
            self._left = self._end_bytes_max - needed_bytes
            self._is_announced = False

    def release(self) -> None:
        """Hand on the lines that are held, after a note on those that were dropped before them."""
        if self._timer is None:
            return
        self._timer.cancel()
        end, dropped = self._end, self._dropped
        self._timer, self._end, self._end_bytes, self._dropped = None, deque(), 0, 0
        if dropped:
            note = f"{dropped} bytes of output were dropped after {self._bytes_max}"
            self._sink.line(SYSTEM, note.encode(), self._dropped_us)
        for line in end:
            self._sink.line(*line)


class Recorder:
    """The two streams of one container, which share a limit and the times of their lines."""

    def __init__(
        self, sink: OutputSink, *, clock: Clock, bytes_max: int, mask: Mask | None = None
    ) -> None:
        self.mask = mask
        self.budget = Budget(sink, bytes_max)
        self.pace = Pace()
        self.is_sink_full = fullness_of(sink)
        self.streams = {name: LineStream(name, self) for name in STREAMS}
        self._clock = clock
        self._last_us = 0

    def keep_in(self, directory: Path, prefix: str, *, logged_until_us: int) -> None:
        """Use checkpoint files, and first hand on what an earlier daemon has left in them.

        Args:
            logged_until_us: the time of the last line that the sink has from that daemon.
        """
        self._last_us = max(self._last_us, logged_until_us)
        self.budget.announces_holding = True
        paths = {each: directory / f"{prefix}{name}.read" for name, each in self.streams.items()}
        # Only one stream can have been interrupted, and its lines keep their earlier times.
        unread = {each: each.repeat(path, logged_until_us) for each, path in paths.items()}
        for stream, path in paths.items():
            stream.go_on(path, unread[stream])

    async def hand_on_paced(self, name: str) -> None:
        """Hand on the bytes that were added to a stream, and rest as a flood must."""
        stream = self.streams[name]
        while stream.unread:
            rest_s = FULL_SINK_REST_S if self.is_sink_full() else stream.step()
            if rest_s:
                await asyncio.sleep(rest_s)

    def take_times(self, count: int, first_us: int = 0) -> int:
        """Reserve consecutive times for lines, and return the first."""
        first_us = first_us or max(self._clock.wall_us(), self._last_us + 1)
        self._last_us = max(self._last_us, first_us + count - 1)
        return first_us

    def close(self) -> None:
        """Hand on all that is held, and close the checkpoint files."""
        for stream in self.streams.values():
            stream.close()
        self.budget.release()


class LineStream:
    """One stream of a container. Without a checkpoint file it works in memory alone."""

    def __init__(self, name: str, recorder: Recorder) -> None:
        self.splitter = LineSplitter(recorder.mask)
        self.size = 0
        """So many bytes of this stream have been cut into lines."""
        self.unread = b""
        """These bytes follow them. They have left the pipe, and wait for ``step``."""
        self._name = name
        self._recorder = recorder
        self._path = Path()
        self._fd = -1
        self._origin = 0

    def repeat(self, path: Path, logged_until_us: int) -> bytes:
        """Finish the step that a killed daemon had begun; return the bytes that follow it."""
        try:
            content = path.read_bytes()
            origin, start, self.size, first_us = _HEADER.unpack_from(content)
        except OSError, struct.error:
            return b""
        data = content[_HEADER.size :]
        lines = self.splitter.feed(data[start - origin : self.size - origin])
        if first_us:
            self._recorder.take_times(len(lines), first_us)
        for at_us, line in enumerate(lines, first_us):
            if at_us > logged_until_us:
                self._recorder.budget.line(self._name, line, at_us)
        return data[self.size - origin :]

    def go_on(self, path: Path, unread: bytes) -> None:
        """Begin a new checkpoint file with the bytes that ``repeat`` has returned."""
        self._path = path
        self.unread = unread
        self._renew()

    @property
    def taken_bytes(self) -> int:
        """How many bytes have left the pipe."""
        return self.size + len(self.unread)

    def read_from(self, pipe: int) -> bool:
        """Take what a pipe has into ``unread``, and return False at the pipe's end.

        Raises:
            BlockingIOError: the pipe is empty at present.
        """
        data = self._splice(pipe) if self._fd >= 0 else os.read(pipe, READ_BYTES)
        self.unread += data
        return bool(data)

    def add(self, data: bytes) -> None:
        """Take bytes that the caller has read into ``unread``."""
        self._write(data, self._position + len(self.unread))
        self.unread += data

    def step(self, mark: int = 0) -> float:
        """Hand on the first lines of ``unread``, and return how long the reader must rest.

        The step does not pass the offset ``mark``, if that lies ahead.
        """
        began_s = time.thread_time()
        data = self.unread[: mark - self.size] if mark > self.size else self.unread
        if len(parts := data.split(b"\n", STEP_LINES)) > STEP_LINES:
            data = data[: len(data) - len(parts[-1])]
        self.unread = self.unread[len(data) :]
        self._cut(data)
        return self._recorder.pace.rest_after(time.thread_time() - began_s)

    def hand_on_unread(self) -> None:
        """Hand on all lines of ``unread``, without a rest."""
        if self.unread:
            data, self.unread = self.unread, b""
            self._cut(data)

    def flush(self) -> None:
        """Hand on the text after the last newline as a line of its own."""
        self._hand_on_rest(self.splitter.flush())

    def show_redraw(self) -> None:
        """Hand on the latest state of a line that is being redrawn, such as a progress bar."""
        self._hand_on_rest(self.splitter.take_redraw())

    def close(self) -> None:
        """Hand on the rest, and close the checkpoint file."""
        self.hand_on_unread()
        self._hand_on_rest(self.splitter.flush(is_last=True))
        self._close_file()

    @property
    def _position(self) -> int:
        return _HEADER.size + self.size - self._origin

    def _splice(self, pipe: int) -> bytes:
        at = self._position + len(self.unread)
        try:
            count = os.splice(pipe, self._fd, READ_BYTES, None, at, os.SPLICE_F_NONBLOCK)
        except BlockingIOError:
            raise
        except OSError:
            self._give_up_file()
            return os.read(pipe, READ_BYTES)
        return os.pread(self._fd, count, at)

    def _cut(self, data: bytes) -> None:
        start = self.size - len(self.splitter.partial)
        self.size += len(data)
        if lines := self.splitter.feed(data):
            first_us = self._recorder.take_times(len(lines))
            self._write(_HEADER.pack(self._origin, start, self.size, first_us), 0)
            self._hand_on(lines, first_us)

    def _hand_on_rest(self, lines: list[bytes]) -> None:
        if lines:
            self._hand_on(lines, self._recorder.take_times(len(lines)))

    def _hand_on(self, lines: list[bytes], first_us: int) -> None:
        take = self._recorder.budget.line
        for at_us, line in enumerate(lines, first_us):
            take(self._name, line, at_us)
        if self._fd >= 0 and self._position >= CHECKPOINT_BYTES_MAX:
            self._renew()
        else:
            start = self.size - len(self.splitter.partial)
            self._write(_HEADER.pack(self._origin, start, self.size, 0), 0)

    def _renew(self) -> None:
        self._close_file()
        self._origin = self.size - len(self.splitter.partial)
        header = _HEADER.pack(self._origin, self._origin, self.size, 0)
        temporary = self._path.with_suffix(".new")
        try:
            self._fd = os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
            self._write(header + self.splitter.partial + self.unread, 0)
            if self._fd >= 0:
                os.replace(temporary, self._path)
        except OSError:
            self._give_up_file()

    def _write(self, data: bytes, at: int) -> None:
        if self._fd >= 0:
            with contextlib.suppress(OSError):
                if os.pwrite(self._fd, data, at) == len(data):
                    return
            self._give_up_file()

    def _give_up_file(self) -> None:
        """Go on in memory, because the run directory is full. A stale file would repeat lines."""
        self._close_file()
        with contextlib.suppress(OSError):
            self._path.unlink()

    def _close_file(self) -> None:
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1
