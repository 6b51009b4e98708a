"""Tells hostd-fs that a chunk has left a partial file, so that no reader gets the hole's zeros.

This is a sequence lock in a file, so it holds when either process is replaced. The daemon first
stops answering that it has a chunk, then raises the chunk's counter, and only then punches the
hole. hostd-fs reads the counter before it asks for the chunk, and again after each read. If the
two are equal, the bytes were there throughout. Chunks that share a counter cost a second question.
"""

from __future__ import annotations

import contextlib
import os
import weakref
from pathlib import Path
from struct import Struct
from typing import Final

from hostd.ids import Digest
from hostd.linux import libc

SLOTS: Final = 4_096
_COUNTER: Final = Struct("<Q")


class DropCounters:
    """The counters of one store. Only the daemon's event loop raises them."""

    def __init__(self, root: Path) -> None:
        self._file = os.open(root / "dropped", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        weakref.finalize(self, os.close, self._file)
        with contextlib.suppress(OSError):  # The counters must be writable on a full disk.
            libc.allocate_ahead(self._file, SLOTS * _COUNTER.size)

    def read(self, d: Digest, number: int) -> bytes:
        """Return a value that changes before the chunk is dropped."""
        return os.pread(self._file, _COUNTER.size, _offset(d, number)) or _COUNTER.pack(0)

    def increment(self, d: Digest, number: int) -> None:
        """Announce that the chunk is dropped. After an OSError it must stay."""
        (count,) = _COUNTER.unpack(self.read(d, number))
        os.pwrite(self._file, _COUNTER.pack(count + 1), _offset(d, number))


def _offset(d: Digest, number: int) -> int:
    return (int(d[-8:], 16) + number) % SLOTS * _COUNTER.size
