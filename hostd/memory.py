"""Memory for large messages.

Every fresh page of 4 KiB costs a fault: receiving 100 MiB into new memory takes four times as long
as into huge pages (0.078 s and 0.017 s in a virtual machine, 2026-12), which malloc does not ask
for. Standard library only; Python 3.9.
"""

from __future__ import annotations

import mmap
from contextlib import suppress

PIECE_BYTES = 256 * 1024
"""Of a stream that is worked on piece by piece. malloc gives memory of this size again and again;
pieces of 1 MiB are new pages each time, and took five times as long to send (2026-12)."""
HUGE_BYTES_MIN = 2 * 2**20
"""A buffer of one huge page or more is mapped, so the system gets it back as soon as it is free."""
_HUGE_PAGE = getattr(mmap, "MADV_HUGEPAGE", None)


def large_buffer(size: int) -> memoryview:
    """Writable memory of this size, given back with its last view."""
    if size < HUGE_BYTES_MIN or _HUGE_PAGE is None:
        return memoryview(bytearray(size))
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    with suppress(OSError):  # The kernel has none.
        memory.madvise(_HUGE_PAGE)
    return memoryview(memory)


def aligned_buffer(size: int) -> memoryview:
    """Return writable memory that begins at a page, for copies from and to the page cache.

    A large bytearray begins 16 bytes into a page, which makes such copies slow on AMD processors.
    """
    return memoryview(mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))
