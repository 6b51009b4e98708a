"""Keeps the beginning of a long output on the disk, for a client that reads it late.

The file has no name, so it goes with its command's record, or with the daemon.
"""

from __future__ import annotations

import asyncio
import os
import tempfile
import weakref
from collections.abc import Callable
from pathlib import Path

from hostd.errors import StorageFullError

STREAM_BYTES_MAX = 512 << 20
HOST_BYTES_MAX = 4 << 30


class OverflowSpace:
    """The disk space that the overflows of one host share."""

    def __init__(self, directory: Path, check_room: Callable[[int], None]) -> None:
        """``check_room`` raises StorageFullError if so many more bytes do not fit the disk."""
        self.directory = directory
        self.check_room = check_room
        self.overflows: weakref.WeakSet[Overflow] = weakref.WeakSet()

    @property
    def used_bytes(self) -> int:
        """The size of all overflows."""
        return sum(each.size_bytes for each in self.overflows)


class Overflow:
    """The first bytes of one stream, in a file."""

    def __init__(self, space: OverflowSpace) -> None:
        self.size_bytes = 0
        self._space = space
        self._fd: int | None = None
        space.overflows.add(self)

    async def append(self, data: bytes) -> bool:
        """Add the next bytes, and return False if there is no room for them."""
        room = min(STREAM_BYTES_MAX - self.size_bytes, HOST_BYTES_MAX - self._space.used_bytes)
        try:
            if len(data) > room or await asyncio.to_thread(self._write, data) < len(data):
                return False
        except (OSError, StorageFullError):
            return False
        self.size_bytes += len(data)
        return True

    def _write(self, data: bytes) -> int:
        self._space.check_room(len(data))
        if self._fd is None:
            with tempfile.TemporaryFile(dir=self._space.directory) as file:
                self._fd = os.dup(file.fileno())
            weakref.finalize(self, os.close, self._fd)
        return os.pwrite(self._fd, data, self.size_bytes)

    async def read(self, place: int, count: int) -> bytes:
        """Return up to so many bytes from this one on, which must be below ``size_bytes``."""
        return await asyncio.to_thread(self._read, place, min(count, self.size_bytes - place))

    def _read(self, place: int, count: int) -> bytes:
        assert self._fd is not None
        return os.pread(self._fd, count, place)
