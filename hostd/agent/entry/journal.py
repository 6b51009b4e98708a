"""What the next daemon must know of a command, in a file in memory that the shim holds.

    header | ring of stdout | ring of stderr | what the command is

The rings have the only copy of the output in memory. Pages that were never written cost nothing.

Output moves from a pipe into its ring with one splice(2), which also advances the file's position.
The shim's descriptor shares that position, so the next daemon sees how many bytes a killed one has
taken. A terminal cannot be spliced to a file. Its output is read and then written, and the next
daemon only learns that a piece may be missing.
"""

from __future__ import annotations

import errno
import os
import struct

import msgspec

from hostd.linux import libc
from hostd.runtime.streams import CHUNK_BYTES

BYTES_MAX = 4 * 2**20
"""The size of each ring."""
_HEADER = struct.Struct("<QQ?i")
"""Bytes written to stdout and to stderr, whether it has ended, its return code. Until it has
ended, the last field says what the daemon is doing: nothing (0), ``_READING`` or ``_SPLICING``."""
_READING = 1
_SPLICING = (2, 3)
"""One value for each stream."""
_COMMAND_AT = _HEADER.size + 2 * BYTES_MAX


class Command(msgspec.Struct, frozen=True, kw_only=True):
    """What a command is."""

    id: str
    args: list[str]
    deadline_s: float | None
    """On the host's monotonic clock."""
    is_piped: tuple[bool, bool] = (True, True)
    """Whether stdout and stderr are kept."""
    is_timed_out: bool = False
    """A daemon has begun to kill it at its deadline."""


def memory_file(data: bytes, at: int = 0) -> int:
    """The descriptor of a file without a name that has these bytes."""
    fd = libc.memfd_create("hostd-sandbox")
    os.pwrite(fd, data, at)
    return fd


def content(fd: int, at: int = 0) -> bytes:
    """Undo ``memory_file``."""
    return os.pread(fd, os.fstat(fd).st_size - at, at)


class Journal:
    """Of one command; streams are 0 for stdout and 1 for stderr. It owns the descriptor."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        self.command = msgspec.msgpack.decode(content(fd, _COMMAND_AT), type=Command)
        out, err, has_ended, returncode = _HEADER.unpack(os.pread(fd, _HEADER.size, 0))
        self._ends: list[int] = [out, err]
        self.returncode: int | None = returncode if has_ended else None
        self.was_reading = not has_ended and returncode == _READING
        self._can_splice = True
        if not has_ended and returncode in _SPLICING:
            stream = _SPLICING.index(returncode)
            self._ends[stream] += os.lseek(fd, 0, os.SEEK_CUR) - self._next_offset(stream)
            self._mark(0)

    @classmethod
    def new(cls, command: Command) -> Journal:
        """Of a command that has written nothing yet."""
        return cls(memory_file(msgspec.msgpack.encode(command), _COMMAND_AT))

    def take(self, stream: int, source: int) -> bytes:
        """Move a piece of output here from a descriptor, and return it as ``os.read`` would."""
        try:
            if self._can_splice:
                try:
                    return self._splice(stream, source)
                except OSError as error:
                    if error.errno != errno.EINVAL:
                        raise
                    self._can_splice = False
            self._mark(_READING)
            data = os.read(source, CHUNK_BYTES)
            self.write(stream, data)
            return data
        except OSError:
            self._mark(0)
            raise

    def _splice(self, stream: int, pipe: int) -> bytes:
        offset = self._next_offset(stream)
        room = BYTES_MAX - self._ends[stream] % BYTES_MAX
        # The position is set first, because the mark tells the next daemon to rely on it.
        os.lseek(self.fd, offset, os.SEEK_SET)
        self._mark(_SPLICING[stream])
        count = os.splice(pipe, self.fd, min(CHUNK_BYTES, room), flags=os.SPLICE_F_NONBLOCK)
        self._ends[stream] += count
        self._mark(0)
        return os.pread(self.fd, count, offset)

    def _next_offset(self, stream: int) -> int:
        return _HEADER.size + stream * BYTES_MAX + self._ends[stream] % BYTES_MAX

    def _mark(self, activity: int) -> None:
        os.pwrite(self.fd, _HEADER.pack(*self._ends, False, activity), 0)

    def write(self, stream: int, data: bytes) -> None:
        """Add a piece of output, of at most BYTES_MAX."""
        ring, at = _HEADER.size + stream * BYTES_MAX, self._ends[stream] % BYTES_MAX
        os.pwrite(self.fd, data[: BYTES_MAX - at], ring + at)
        if rest := data[BYTES_MAX - at :]:
            os.pwrite(self.fd, rest, ring)
        self._ends[stream] += len(data)
        self._mark(0)

    def note_timeout(self) -> None:
        """Tell the next daemon why the command is killed, in case this one does not see its end."""
        self.command = msgspec.structs.replace(self.command, is_timed_out=True)
        os.pwrite(self.fd, msgspec.msgpack.encode(self.command), _COMMAND_AT)

    def end_of(self, stream: int) -> int:
        """Return how many bytes a stream has had."""
        return self._ends[stream]

    def close(self, returncode: int | None = None) -> None:
        """Close the file, and note the return code if the command has ended."""
        if returncode is not None:
            os.pwrite(self.fd, _HEADER.pack(*self._ends, True, returncode), 0)
        os.close(self.fd)


class Ring:
    """The last ``BYTES_MAX`` of one stream, in an open journal."""

    def __init__(self, journal: Journal, stream: int) -> None:
        self._journal = journal
        self._stream = stream

    @property
    def begin(self) -> int:
        """The number of the first byte that is kept."""
        return max(self.end - BYTES_MAX, 0)

    @property
    def end(self) -> int:
        """How many bytes were written."""
        return self._journal.end_of(self._stream)

    def read(self, place: int, count: int) -> bytes:
        """Return up to so many bytes from this one on, which must be kept."""
        if (count := min(count, self.end - place)) <= 0:
            return b""
        ring, at = _HEADER.size + self._stream * BYTES_MAX, place % BYTES_MAX
        data = os.pread(self._journal.fd, min(count, BYTES_MAX - at), ring + at)
        if len(data) < count:
            data += os.pread(self._journal.fd, count - len(data), ring)
        return data
