"""Keeps the event loop from creating a file on a disk that hangs."""

from __future__ import annotations

import asyncio
import contextlib
import os
from pathlib import Path


async def wait_writable(directory: Path) -> None:
    """Return once the directory's disk has taken a write, which a thread waits for.

    This is for callers that must create a file and record it without an await in between.
    The loop still blocks if the disk stops in the moment between this call and their own write.
    """
    with contextlib.suppress(OSError):  # The caller's own write reports the error.
        await asyncio.to_thread(os.utime, directory)
