"""Divides blobs and images into the partitions by which they are placed, counted and collected."""

from __future__ import annotations

import time
import zlib
from collections.abc import Iterable, Iterator
from typing import Final

PARTITIONS: Final = 256
"""A blob's partition is the first byte of its digest, and so its directory in a store."""
PAUSE_EVERY: Final = 200


def is_image(name: str) -> bool:
    """Return whether a name is an image's id, which stands for its manifest, and no digest."""
    return name.startswith("im-")


def partition_of(name: str) -> int:
    """Return the partition of a blob, or of an image's manifest."""
    return zlib.crc32(name.encode()) % PARTITIONS if is_image(name) else int(name[7:9], 16)


def paced[T](items: Iterable[T]) -> Iterator[T]:
    """Yield the items, and release the GIL about every millisecond.

    Beside a thread that only computes, the event loop waits 5 ms after each of its system calls.
    """
    for number, item in enumerate(items, 1):
        if not number % PAUSE_EVERY:
            time.sleep(1e-5)
        yield item
