"""A queue on disk for the values of a generator that must not stay paused."""

from __future__ import annotations

import os
import pickle
import tempfile
from contextlib import suppress
from typing import TYPE_CHECKING

from hostd.errors import ResourceExhaustedError
from hostd.shared.units import size_text

if TYPE_CHECKING:
    from hostd.sdk.map_call import Item

SPOOL_BYTES_MAX = 8 * 2**30
"""A generator without an end must not fill the disk."""


class ValueSpool:
    """Keeps values in a temporary file without a name, first in, first out."""

    def __init__(self) -> None:
        self._file = tempfile.TemporaryFile(prefix="hostd-values-")  # noqa: SIM115 - see close
        self._read_at = 0
        self.count = 0

    def append(self, item: Item) -> None:
        """Keep a value.

        Raises:
            OSError: the disk is full.
            ResourceExhaustedError: the file has reached its limit.
        """
        if self._file.seek(0, os.SEEK_END) >= SPOOL_BYTES_MAX:
            raise ResourceExhaustedError(f"the limit is {size_text(SPOOL_BYTES_MAX)}")
        index, status, fields = item
        pickle.dump((index, status, [bytearray(each) for each in fields]), self._file, 5)
        self._file.flush()
        self.count += 1

    def pop(self) -> Item:
        """Remove and return the oldest value."""
        self._file.seek(self._read_at)
        index, status, fields = pickle.load(self._file)
        self._read_at = self._file.tell()
        self.count -= 1
        return index, status, [memoryview(each) for each in fields]

    def close(self) -> None:
        """Delete the file."""
        with suppress(OSError):  # Bytes that found no room are still in the buffer.
            self._file.close()
