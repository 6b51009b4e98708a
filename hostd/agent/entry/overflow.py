"""Keeps long output on the disk for a client that reads it late, and frees what was read.

A file has no name. The shim holds it, so it outlives the daemon and goes with its sandbox.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import weakref
from collections import OrderedDict
from collections.abc import Callable
from pathlib import Path

from hostd.errors import StorageFullError
from hostd.runtime.shim import Shim

STREAM_BYTES_MAX = 512 << 20
HOST_BYTES_MAX = 4 << 30
READ_IN_MEMORY_BYTES_MAX, READ_ON_DISK_BYTES_MAX = 16 << 20, 256 << 20
"""Of output that was read, a host keeps this much for clients that ask again."""


class RecentlyRead:
    """Streams that were read to their end. The oldest are freed when there are too many bytes.

    They are not freed at once, because their last bytes may still be lost on the way to the client.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._streams: OrderedDict[object, tuple[int, Callable[[], None]]] = OrderedDict()

    def add(self, stream: object, size_bytes: int, free: Callable[[], None]) -> None:
        """Make a stream the newest one, which stays whatever its size is."""
        self.remove(stream)
        self._streams[stream] = size_bytes, free
        self._bytes += size_bytes
        while self._bytes > self._bytes_max and len(self._streams) > 1:
            self.free_oldest()

    def remove(self, stream: object) -> None:
        """Forget a stream, if it is here."""
        if (found := self._streams.pop(stream, None)) is not None:
            self._bytes -= found[0]

    def free_oldest(self) -> bool:
        """Free one stream, and return False if there is none."""
        if not self._streams:
            return False
        _, (size_bytes, free) = self._streams.popitem(last=False)
        self._bytes -= size_bytes
        free()
        return True


class OverflowSpace:
    """The room that the outputs of all sandboxes of one host share."""

    def __init__(self, directory: Path, check_room: Callable[[int], None], shim: Shim) -> None:
        """``check_room`` raises StorageFullError if so many more bytes do not fit the disk."""
        self.directory = directory
        self.check_room = check_room
        self.shim = shim
        self.used_bytes = 0
        self.read_in_memory = RecentlyRead(READ_IN_MEMORY_BYTES_MAX)
        self.read_on_disk = RecentlyRead(READ_ON_DISK_BYTES_MAX)

    def make_room(self, size_bytes: int) -> bool:
        """Free output that was read until so many bytes fit, and return whether they do."""
        while self.used_bytes + size_bytes > HOST_BYTES_MAX:
            if not self.read_on_disk.free_oldest():
                return False
        return True


class _File:
    """A descriptor that stays open until the last thread has let go of it."""

    def __init__(self, fd: int) -> None:
        self.fd = fd
        weakref.finalize(self, os.close, fd)

    def read(self, place: int, count: int) -> bytes:
        return os.pread(self.fd, count, place)


class Overflow:
    """The first bytes of one stream, in a file."""

    def __init__(self, space: OverflowSpace, name: str) -> None:
        """Go on with the file that the shim has under this name, if an earlier daemon left one."""
        self.size_bytes = 0
        self._space = space
        self._name = name
        self._file: _File | None = None
        if (held := space.shim.found.pop(name, None)) is not None:
            self._file = _File(held.fds[0])
            self.size_bytes = os.fstat(self._file.fd).st_size
            space.used_bytes += self.size_bytes

    async def append(self, data: bytes) -> bool:
        """Add the next bytes, and return False if there is no room for them."""
        if self.size_bytes + len(data) > STREAM_BYTES_MAX or not self._space.make_room(len(data)):
            return False
        try:
            file, count = await asyncio.to_thread(self._write, self._file, data)
        except OSError, StorageFullError:
            return False
        if self._file is None:
            self._file = file
            self._space.shim.hold(self._name, [file.fd])
        self.size_bytes += count
        self._space.used_bytes += count
        return count == len(data)

    def _write(self, file: _File | None, data: bytes) -> tuple[_File, int]:
        self._space.check_room(len(data))
        if file is None:
            with tempfile.TemporaryFile(dir=self._space.directory) as made:
                file = _File(os.dup(made.fileno()))
        return file, os.pwrite(file.fd, data, self.size_bytes)

    async def read(self, place: int, count: int) -> bytes:
        """Return up to so many bytes from this one on, which must be below ``size_bytes``."""
        assert self._file is not None
        return await asyncio.to_thread(self._file.read, place, min(count, self.size_bytes - place))

    def discard(self) -> None:
        """Give the file's space back."""
        if self._file is not None:
            self._space.shim.drop(self._name)
            self._space.used_bytes -= self.size_bytes
            self._file, self.size_bytes = None, 0
