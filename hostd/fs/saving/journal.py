"""A large record in a file, to which small changes are appended until it is worth rewriting.

    NAME        the whole record
    NAME.more   the changes since, each behind its length; about as long as the record at most

Nothing is synced unless the caller asks, and a kill may leave outdated or torn changes. So each
change must say which state it follows, and the reader must stop at one that it cannot decode.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from hostd.fs.durable import sync_directory

_LENGTH_BYTES: Final = 8


class Journal:
    """The two files of one record. Its methods block and raise OSError."""

    def __init__(self, path: Path) -> None:
        self._path, self._more = path, path.with_name(f"{path.name}.more")
        self._room_bytes = 0

    @property
    def can_append(self) -> bool:
        """Whether the files are known to be whole, and the changes are still short."""
        return self._room_bytes > 0

    def read(self) -> Iterator[memoryview]:
        """Yield the record and then its changes. Reading them all allows further appends."""
        try:
            whole = self._path.read_bytes()
        except FileNotFoundError:
            return
        yield memoryview(whole)
        rest = memoryview(b"")
        with contextlib.suppress(FileNotFoundError):
            rest = memoryview(self._more.read_bytes())
        room_bytes = len(whole) - len(rest)
        while rest:
            end = _LENGTH_BYTES + int.from_bytes(rest[:_LENGTH_BYTES])
            if end > len(rest):
                return
            yield rest[_LENGTH_BYTES:end]
            rest = rest[end:]
        self._room_bytes = room_bytes

    def write(self, whole: bytes, *, sync: bool = False) -> None:
        """Replace the record, as a whole or not at all."""
        self._room_bytes = 0
        temporary = self._path.with_name(f".{self._path.name}")
        with temporary.open("wb") as file:
            file.write(whole)
            if sync:
                file.flush()
                os.fdatasync(file.fileno())
        temporary.replace(self._path)
        self._more.unlink(missing_ok=True)
        if sync:
            sync_directory(str(self._path.parent))
        self._room_bytes = len(whole)

    def append(self, change: bytes, *, sync: bool = False) -> None:
        """Add a change. After a failure, the next call must be ``write``."""
        room_bytes, self._room_bytes = self._room_bytes, 0
        with self._more.open("ab") as file:
            room_bytes -= file.write(len(change).to_bytes(_LENGTH_BYTES) + change)
            if sync:
                file.flush()
                os.fsync(file.fileno())
        self._room_bytes = room_bytes
