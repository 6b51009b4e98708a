"""Keeps the event loop from creating a file on a disk that hangs."""

from __future__ import annotations

import asyncio
import contextlib
import os
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# The shared threads may all be reading files whose fetches wait here.
_threads = ThreadPoolExecutor(4, "hostd-write-wait")


async def wait_writable(directory: Path) -> None:
    """Return once the directory's disk has taken a write, which a thread waits for.

    This is for callers that must create a file and record it without an await in between.
    The loop still blocks if the disk stops in the moment between this call and their own write.
    """
    with contextlib.suppress(OSError):  # The caller's own write reports the error.
        await asyncio.get_running_loop().run_in_executor(_threads, os.utime, directory)
