"""Measures the disk space of this host's homes and live volumes, for the disk guard and quotas."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Final

from hostd.clock import scaled
from hostd.fs.saving.shedding import BLOCK_BYTES
from hostd.runtime.allocation import Allocation
from hostd.runtime.disk_use import used_bytes

LIVE_VOLUMES: Final = "live-volumes"
"""The directory of the live volumes, beside that of the homes."""
EVERY_S: Final = scaled(15.0)
REST_FACTOR: Final = 100
"""The pause is at least so many times as long as the last round, which costs 1 % of a core."""


class HomeSizes:
    """Knows each home by its directory's name, ``<workspace id>.<moves>``. Used on the loop."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.sizes: dict[str, int] = {}
        """The latest figures. Each file counts as at least a block, so that empty ones show too."""
        self.writers: dict[str, Allocation] = {}
        """The workspaces that run."""
        self.stoppers: dict[str, Callable[[int], Awaitable[None]]] = {}
        """For each live volume that has writers, a function that takes its size and stops them."""
        self.saving: set[str] = set()
        """The homes that are being copied into the content store."""
        self._outdated: set[str] = set()

    def names(self) -> set[str]:
        """Return all homes and live volumes that are on the disk."""
        volumes = self.directory.with_name(LIVE_VOLUMES).glob("vo-*.*")
        return {each.name for each in (*self.directory.glob("ws-*.*"), *volumes)}

    def set_stopper(self, name: str, stop: Callable[[int], Awaitable[None]] | None) -> None:
        """Note whether a live volume has writers."""
        if stop is not None:
            self.stoppers[name] = stop
        elif self.stoppers.pop(name, None) is not None:
            self._outdated.add(name)

    def release(self, name: str) -> None:
        """Note that a home's workspace has stopped."""
        del self.writers[name]
        self._outdated.add(name)

    @contextlib.contextmanager
    def while_saving(self, name: str) -> Iterator[None]:
        """Keep a home in ``saving`` during the block."""
        self.saving.add(name)
        try:
            yield
        finally:
            self.saving.discard(name)
            self._outdated.add(name)

    async def run(self) -> None:
        """Measure from time to time, until cancelled."""
        while True:
            started_s = time.monotonic()
            await self.measure()
            await asyncio.sleep(max(EVERY_S, REST_FACTOR * (time.monotonic() - started_s)))

    async def measure(self) -> dict[str, int]:
        """Measure the homes that may have changed, and return the sizes of all."""
        names = self.names()
        for name in self.sizes.keys() - names:
            del self.sizes[name]
        for name in names:
            is_written = name in self.writers or name in self.stoppers
            if is_written or name in self._outdated or name not in self.sizes:
                self._outdated.discard(name)
                await self.measure_one(name)
        return dict(self.sizes)

    async def measure_one(self, name: str) -> int:
        """Return what a home takes at this moment."""
        top = self.directory.with_name(LIVE_VOLUMES) if name.startswith("vo-") else self.directory
        size = await asyncio.to_thread(used_bytes, top / name, BLOCK_BYTES)
        self.sizes[name] = size
        return size
