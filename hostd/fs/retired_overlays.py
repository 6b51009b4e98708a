"""Releases durable overlays later and together, so that no container's end waits for the disk.

When the last reference to an overlay that honours fsync goes, the kernel syncs the whole file
system of its upper directory. That waits for all that other programs have written, and slows their
own syncs meanwhile. So such an overlay is taken out of the mount table at once, and a descriptor
keeps it alive until the next round. Its upper directory is deleted in between, so its temporary
files never reach the disk.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from hostd.fs import mounting
from hostd.linux import libc

PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 60.0
REST_FACTOR: Final = 50
"""The pause is so many times as long as the last round, so a busy disk is synced seldom."""
HELD_MAX: Final = 256
"""A round begins early with so many, because a killed daemon releases them one by one."""
THREADS: Final = 32
"""Syncs that run at the same time wait for the same writes."""


class RetiredOverlays:
    """Holds the overlays that wait for their release. Thread-safe."""

    def __init__(self) -> None:
        self._held: deque[int] = deque()

    def retire(self, target: Path) -> None:
        """Take an overlay out of the mount table without syncing anything. Blocks."""
        try:
            fd = os.open(target, os.O_PATH | os.O_CLOEXEC)
        except OSError:
            mounting.unmount_or_detach(target)
            return
        try:
            with contextlib.suppress(OSError):  # Cached names would keep deleted files' space.
                libc.drop_cached_names(os.fsencode(target))
            mounting.unmount(target, lazy=True)
        finally:
            self._held.append(fd)

    def release(self) -> None:
        """Release all overlays that are held. Blocks until the disk has synced."""
        with ThreadPoolExecutor(THREADS, "hostd-unmount") as threads:
            for _ in range(len(self._held)):
                with contextlib.suppress(IndexError):  # Another round has taken it.
                    threads.submit(os.close, self._held.popleft())

    async def run(self) -> None:
        """Release overlays from time to time, until cancelled."""
        due_s = 0.0
        while True:
            await asyncio.sleep(PAUSE_S_MIN)
            began_s = time.monotonic()
            if self._held and (began_s >= due_s or len(self._held) >= HELD_MAX):
                await asyncio.to_thread(self.release)
                ended_s = time.monotonic()
                due_s = ended_s + min(REST_FACTOR * (ended_s - began_s), PAUSE_S_MAX)
