"""Makes the process's heap one that can shrink, and shrinks it."""

from __future__ import annotations

import gc
import mmap
from pathlib import Path
from typing import Final

from hostd.linux import libc

GROWTH_BYTES_MIN: Final = 16 << 20
"""A full collection pauses the process, so it is not made for less than this."""
_M_ARENA_MAX: Final = -8


def use_one_arena() -> None:
    """Let all threads share glibc's main arena. Call this before the first thread starts.

    Each further arena keeps up to 64 MiB at its end, which not even ``malloc_trim`` gives back.
    """
    if hasattr(libc.c, "mallopt"):
        libc.c.mallopt(_M_ARENA_MAX, 1)


def private_bytes() -> int:
    """Return the resident memory of this process that no file backs."""
    _, resident, shared, *_ = Path("/proc/self/statm").read_bytes().split()
    return (int(resident) - int(shared)) * mmap.PAGESIZE


class Garbage:
    """Collects cycles after the heap has grown. Python does so only while it goes on growing."""

    def __init__(self) -> None:
        self._least_bytes = private_bytes()
        """The least that the process has held since the last collection."""

    def collect_if_grown(self) -> None:
        """Make a full collection, if it may free much."""
        now_bytes = private_bytes()
        if now_bytes - self._least_bytes >= GROWTH_BYTES_MIN:
            gc.collect()
            libc.return_free_memory()
            self._least_bytes = private_bytes()
        else:
            self._least_bytes = min(self._least_bytes, now_bytes)
