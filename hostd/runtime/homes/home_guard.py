"""Stops a workspace whose home grows on a nearly full disk, before other work lacks room.

hostd never deletes a file of a home, so the stop frees nothing. Three rules follow from that. Homes
must leave some headroom above the state's reserve. Only growth is a reason to stop, so the owner
can start the workspace again and delete files. And a ballast file is given up when a home has
filled the disk between two checks, which leaves room for that start.

A live volume counts as a home, and the work that writes to it as its workspace.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Awaitable, Callable
from typing import Final

from hostd.errors import Error, StorageFullError
from hostd.fs.saving.shedding import BLOCK_BYTES
from hostd.linux import libc
from hostd.log import get_logger
from hostd.model.disk import headroom_of
from hostd.runtime.homes.home_sizes import HomeSizes
from hostd.shared.units import MIB

log = get_logger(__name__)

TOLERANCE_SHARE: Final = 8
"""A home may grow by one part in so many of the reserve, since every editor writes a little."""
BALLAST_BYTES_MAX: Final = 64 * MIB
BALLAST_FILES: Final = 64
"""The ballast is divided, so that it gives inodes back too."""
START_BYTES: Final = 4 * MIB
"""A workspace needs less than this for the directories and notes of its start."""
HEADROOM_INODES: Final = 2_000
WALK_AFTER_BYTES: Final = MIB // 2


class HomeGuard:
    """The part of the disk guard that deals with homes."""

    def __init__(
        self, homes: HomeSizes, reserve_bytes: int, make_room: Callable[[int], Awaitable[None]]
    ) -> None:
        """``make_room`` drops so many bytes of garbage and caches, if there are any."""
        self._homes = homes
        self._reserve_bytes = reserve_bytes
        self._make_room = make_room
        self._ballast = homes.directory / "ballast"
        self._has_ballast = False
        self._free_at_walk = math.inf
        self._baselines: dict[str, int] = {}
        """The size of each home when the disk last had room, or when its growth was last judged."""
        self._inherited = homes.names()
        """The homes that an earlier daemon has left, until they have a baseline."""

    async def check(self) -> int:
        """Stop the workspaces that fill the disk, and return by how much their homes have grown."""
        homes = self._homes
        has_writers = bool(homes.writers or homes.stoppers)
        if not (homes.sizes or has_writers or self._inherited):
            return 0
        if not self.is_short():
            self._rebase(homes.sizes)
            self._free_at_walk = math.inf
            if has_writers and not self._has_ballast and not self.is_short(self._ballast_bytes):
                await asyncio.to_thread(self._make_ballast)
            return 0
        if not self._has_shrunk():
            return 0
        sizes = await homes.measure()
        grown = self._grown(sizes)
        if grown and (lacking := self._lacking()[0]) > 0:
            await self._make_room(lacking)
        if not (grown and self.is_short()):
            return 0
        for name in grown.keys() - self._inherited:
            await self._stop(name, sizes[name])
        await asyncio.to_thread(self._drop_ballast)
        before = sum(self._baselines.get(name, 0) for name in grown)
        self._rebase({name: await homes.measure_one(name) for name in grown})
        return sum(self._baselines[name] for name in grown) - before

    @property
    def _ballast_bytes(self) -> int:
        return min(self._reserve_bytes // 2, BALLAST_BYTES_MAX)

    def _has_shrunk(self) -> bool:
        """Return whether enough space has gone since the last walk of the homes for another one."""
        disk = os.statvfs(self._homes.directory.parent)
        free = disk.f_bavail * disk.f_frsize + disk.f_favail * BLOCK_BYTES
        has_shrunk = free < self._free_at_walk - WALK_AFTER_BYTES
        self._free_at_walk = free if has_shrunk else max(free, self._free_at_walk)
        return has_shrunk

    def _rebase(self, sizes: dict[str, int]) -> None:
        self._baselines |= sizes
        self._inherited -= sizes.keys()

    def _grown(self, sizes: dict[str, int]) -> dict[str, int]:
        allowed = HEADROOM_INODES * BLOCK_BYTES if self._lacking()[1] else self._reserve_bytes
        growth = {name: size - self._baselines.get(name, 0) for name, size in sizes.items()}
        self._rebase(
            {
                name: min(size, self._baselines.get(name, size))
                for name, size in sizes.items()
                if growth[name] * TOLERANCE_SHARE <= allowed
            }
        )
        return {name: size for name, size in growth.items() if size * TOLERANCE_SHARE > allowed}

    def _lacking(self) -> tuple[int, bool]:
        """Return what the headroom lacks in bytes, and whether inodes run out."""
        disk = os.statvfs(self._homes.directory.parent)
        reserve = self._reserve_bytes
        wanted = reserve + headroom_of(disk.f_blocks * disk.f_frsize, reserve)
        lacks_inodes = disk.f_favail < min(HEADROOM_INODES, disk.f_files // 10)
        return wanted - disk.f_bavail * disk.f_frsize, lacks_inodes

    def is_short(self, more_bytes: int = 0) -> bool:
        """Return whether the disk would lack its headroom with so many more bytes on it."""
        lacking, lacks_inodes = self._lacking()
        return lacking + more_bytes > 0 or lacks_inodes

    async def _stop(self, name: str, size_bytes: int) -> None:
        if (stop := self._homes.stoppers.get(name)) is not None:
            with contextlib.suppress(Error):  # Its writers meet the full disk instead.
                await stop(size_bytes)
        allocation = self._homes.writers.get(name)
        if allocation is None or allocation.container is None or allocation.shortage is not None:
            return
        log.warning("a home fills the disk", container=allocation.id, used_bytes=size_bytes)
        error = StorageFullError(
            f"its host ran out of disk space while its home grew to {size_bytes / MIB:,.0f} MiB;"
            " the home is kept, so start the workspace again and delete files",
            used_bytes=size_bytes,
        )
        async with allocation.evicting(error):
            pass

    def make_room_for_start(self) -> None:
        """Give up as much ballast as a workspace needs to start on a full disk. Blocks."""
        for path in self._ballast.glob("*"):
            disk = os.statvfs(self._ballast)
            if disk.f_bavail * disk.f_frsize >= START_BYTES:
                return
            self._has_ballast = False
            path.unlink(missing_ok=True)

    def _make_ballast(self) -> None:
        self._has_ballast = True
        with contextlib.suppress(OSError):  # Some file systems cannot allocate ahead.
            self._homes.directory.mkdir(0o700, exist_ok=True)
            self._ballast.mkdir(0o700, exist_ok=True)
            for number in range(BALLAST_FILES):
                with (self._ballast / str(number)).open("ab") as file:
                    libc.allocate_ahead(file.fileno(), self._ballast_bytes // BALLAST_FILES)

    def _drop_ballast(self) -> None:
        self._has_ballast = False
        for path in self._ballast.glob("*"):
            path.unlink(missing_ok=True)
