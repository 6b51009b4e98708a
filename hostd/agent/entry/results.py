"""The results of a container's ended commands, for the next daemon, in one file in memory.

The shim holds that file. A descriptor for each result would use up the shim's limit.

    length | result | padding to the end of the page | length | result | ...

Records are only appended. A record that is removed becomes a hole, which costs nothing.
"""

from __future__ import annotations

import errno
import mmap
import os
import struct
from collections.abc import Iterator

import msgspec

from hostd.agent.entry.journal import Command, memory_file
from hostd.linux import libc
from hostd.runtime.shim import Shim

_LENGTH = struct.Struct("<Q")


class Result(msgspec.Struct, frozen=True):
    """What is left of a command that has ended."""

    command: Command
    returncode: int
    streams: list[tuple[int, bytes]]
    """The length of stdout and of stderr, each with those last bytes that no overflow has."""


class ResultFile:
    """The file of one container. It is made when the first result comes."""

    def __init__(self, shim: Shim, name: str) -> None:
        self.size_bytes = 0
        """The pages that its records fill."""
        self._shim = shim
        self._name = name
        self._fd: int | None = None
        self._end = 0
        self._places: dict[str, tuple[int, int]] = {}
        """The offset and the size of each command's record."""

    def adopt(self) -> list[Result]:
        """Go on with the file of an earlier daemon, and return its results."""
        if (held := self._shim.found.pop(self._name, None)) is None:
            return []
        self._fd = held.fds[0]
        found = {}
        for offset, data in _records(self._fd):
            result = msgspec.msgpack.decode(data, type=Result)
            self._place(result.command.id, offset, len(data))
            found[result.command.id] = result
        self._end = _whole_pages(os.fstat(self._fd).st_size)
        return list(found.values())

    def put(self, result: Result) -> None:
        """Add a result, or replace the one of the same command."""
        if self._fd is None:
            self._fd = memory_file(b"")
            self._shim.hold(self._name, [self._fd])
        data = msgspec.msgpack.encode(result)
        offset = self._end
        self._end += _whole_pages(_LENGTH.size + len(data))
        os.pwrite(self._fd, _LENGTH.pack(len(data)) + data, offset)
        self._place(result.command.id, offset, len(data))

    def remove(self, command_id: str) -> None:
        """Free the record of a command, if there is one."""
        if self._fd is not None and (place := self._places.pop(command_id, None)) is not None:
            libc.punch_hole(self._fd, *place)
            self.size_bytes -= place[1]

    def close(self) -> None:
        """Let go of the file, because the container has ended."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def _place(self, command_id: str, offset: int, length: int) -> None:
        self.remove(command_id)
        size_bytes = _whole_pages(_LENGTH.size + length)
        self._places[command_id] = offset, size_bytes
        self.size_bytes += size_bytes


def _whole_pages(size_bytes: int) -> int:
    return -(-size_bytes // mmap.PAGESIZE) * mmap.PAGESIZE


def _records(fd: int) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the content of each record, and remove one that was cut short."""
    offset, size_bytes = 0, os.fstat(fd).st_size
    while True:
        try:
            offset = os.lseek(fd, offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        (length,) = _LENGTH.unpack(os.pread(fd, _LENGTH.size, offset))
        if offset + _LENGTH.size + length > size_bytes:  # The daemon was killed while it wrote.
            os.ftruncate(fd, offset)
            return
        if length:  # A hole in a huge page reads as data.
            yield offset, os.pread(fd, length, offset + _LENGTH.size)
        offset += _whole_pages(_LENGTH.size + length)
