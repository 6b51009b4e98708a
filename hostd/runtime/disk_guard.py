"""Keeps a reserve of the data directory's disk free, for the state.

Three things hold it. Blobs are refused that would reach into it (``CAS.reserve_bytes``). When less
is free, the container that is most over what it asked for is ended, and its files make room. And
since a container can fill a disk between two looks, the state's log has blocks allocated ahead.

Homes are judged first (``homes/home_guard.py``). When they have caused the shortage, no container
is ended for what it had written until then.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.errors import StorageFullError
from hostd.fs.rootfs import TRASH
from hostd.fs.saving.linking import linked_inodes
from hostd.fs.saving.shedding import BLOCK_BYTES, Saved, shed
from hostd.linux import libc
from hostd.log import get_logger
from hostd.runtime import disk_use
from hostd.runtime.allocation import Allocation, Allocations
from hostd.runtime.homes.home_guard import HomeGuard
from hostd.runtime.homes.home_sizes import HomeSizes

log = get_logger(__name__)

MIB: Final = 2**20
RESERVE_SHARE, RESERVE_BYTES_MAX = 20, 1024 * MIB
"""Unless it is set: one part in so many of the disk, and at most so much."""
AHEAD_BYTES_MAX: Final = 16 * MIB
"""Of the state's log, which is cut back to this size."""
INODES_MIN: Final = 1_000
LOOK_S, AHEAD_EVERY_S = 0.25, 5.0
WORTH_SHARE: Final = 8
"""Nobody is ended unless all together are over by one part in so many of the reserve."""
LEAVING_S: Final = 60.0
"""For so long the layer of a container that has ended counts as space that comes back."""
NAMED_MAX: Final = 5
FILLING_NS: Final = 500_000_000
"""A file that was written so shortly before the reserve was last whole has helped to fill it."""


def reserve_of(data_dir: Path, setting_mib: int) -> int:
    """In bytes; at most half of the disk."""
    disk = os.statvfs(data_dir)
    total = disk.f_blocks * disk.f_frsize
    return min(setting_mib * MIB or min(total // RESERVE_SHARE, RESERVE_BYTES_MAX), total // 2)


@dataclass(frozen=True, slots=True)
class _Use:
    """What a container has on the disk."""

    allocation: Allocation
    root_bytes: int
    all_bytes: int

    @property
    def over_bytes(self) -> int:
        return self.all_bytes - self.allocation.disk_mib * MIB


class DiskGuard:
    """On the daemon's loop."""

    def __init__(
        self,
        allocations: Allocations,
        data_dir: Path,
        reserve_bytes: int,
        log_bytes: Callable[[str], int],
    ) -> None:
        """``log_bytes`` tells how long a container's log is on this host."""
        self._allocations = allocations
        self._data_dir = data_dir
        self._reserve_bytes = reserve_bytes
        self._log_bytes = log_bytes
        self._leaving: dict[str, float] = {}
        """Since when the layers of these containers, or the trash, are waited for."""
        self.homes = HomeSizes(data_dir / "workspaces")
        self._home_guard = HomeGuard(self.homes, reserve_bytes, self._make_room)
        self._excused: dict[str, int] | None = None
        """What each container had when homes filled the disk. None means that they have not."""
        self._looking = asyncio.Lock()
        self._whole_at_ns = 0
        """The wall time at which the reserve was last seen whole; 0 if this daemon never did."""

    async def run(self) -> None:
        """Watch the disk for ever."""
        ahead_s = 0.0
        while True:
            begun_s = time.monotonic()
            try:
                if begun_s >= ahead_s:
                    ahead_s = begun_s + AHEAD_EVERY_S
                    await asyncio.to_thread(self._allocate_ahead)
                await self.look()
            except OSError as error:
                log.warning("the disk is not watched", why=str(error))
            await asyncio.sleep(max(LOOK_S, time.monotonic() - begun_s))

    async def make_room_for_workspace(self) -> None:
        """Let a workspace start on a full disk, so that its owner can delete files."""
        await asyncio.to_thread(self._home_guard.make_room_for_start)

    def _allocate_ahead(self) -> None:
        # Of SQLite's files only this one has no locks, which closing it here would drop.
        with contextlib.suppress(OSError), (self._data_dir / "state.db-wal").open("r+b") as file:
            # On a full disk, the rest of the daemon needs some of the last blocks too.
            free_bytes = self._reserve_bytes - self._lacking()[0]
            size = min(AHEAD_BYTES_MAX, self._reserve_bytes, free_bytes // 4)
            if os.fstat(file.fileno()).st_blocks * disk_use.BLOCK_BYTES < size:
                libc.allocate_ahead(file.fileno(), size)

    def _lacking(self) -> tuple[int, bool]:
        """What the reserve lacks in bytes, and whether inodes run out."""
        disk = os.statvfs(self._data_dir)
        lacks_inodes = disk.f_favail < min(INODES_MIN, disk.f_files // RESERVE_SHARE)
        return self._reserve_bytes - disk.f_bavail * disk.f_frsize, lacks_inodes

    async def look(self) -> None:
        """End one container, if the disk is short and no space is about to come back."""
        async with self._looking:
            await self._look()

    async def _look(self) -> None:
        await self._check_homes()
        lacking, lacks_inodes = self._lacking()
        if lacking > 0:
            await self._make_room(lacking)
            lacking, lacks_inodes = self._lacking()
        if lacking <= 0 and not lacks_inodes:
            self._leaving = {}
            self._whole_at_ns = time.time_ns()
            return
        if self.homes.saving and not lacks_inodes and lacking < self._reserve_bytes // 2:
            return  # The copy of a home that does not fit gives its space back.
        least = BLOCK_BYTES if lacks_inodes else 0
        uses = [await self._use(each, least) for each in list(self._allocations.unclosed.values())]
        trash = await asyncio.to_thread(_trash_bytes, self._data_dir / TRASH, least)
        leaving = {each.allocation.id: each.root_bytes for each in uses if _leaves(each.allocation)}
        leaving |= {TRASH: trash} if trash else {}
        now_s = time.monotonic()
        self._leaving = {key: self._leaving.get(key, now_s) for key in leaving}
        coming = sum(n for key, n in leaving.items() if now_s - self._leaving[key] < LEAVING_S)
        await self._check_homes()  # A home may have filled the disk while the layers were measured.
        lacking, lacks_inodes = self._lacking()
        over = [e for e in uses if self._is_to_blame(e) and not e.allocation.shortage]
        worst = max(over, key=lambda each: each.over_bytes, default=None)
        if worst is None or not (lacks_inodes or lacking > coming) or coming > worst.over_bytes:
            return
        if lacks_inodes or sum(e.over_bytes for e in over) * WORTH_SHARE >= self._reserve_bytes:
            await self._evict(worst, lacks_inodes=lacks_inodes)

    async def _make_room(self, size_bytes: int) -> None:
        if self._allocations.caches is not None:
            await self._allocations.caches.make_room(size_bytes)

    async def _check_homes(self) -> None:
        """Stop the workspaces that fill the disk, and excuse the others if that explains it."""
        if grown := await self._home_guard.check():
            lacking, lacks_inodes = self._lacking()
            if grown >= lacking:
                running = list(self._allocations.unclosed.values())
                uses = [await self._use(e, BLOCK_BYTES if lacks_inodes else 0) for e in running]
                self._excused = {each.allocation.id: each.all_bytes for each in uses}
        elif self._excused is not None and not self._home_guard.is_short(self._reserve_bytes):
            self._excused = None

    def _is_to_blame(self, use: _Use) -> bool:
        if self._excused is None:
            return use.over_bytes > 0
        growth = use.all_bytes - self._excused.get(use.allocation.id, 0)
        return use.over_bytes > 0 and growth > self._reserve_bytes

    def _volumes_of(self, allocation: Allocation) -> Sequence[Path]:
        attachments = self._allocations.attachments
        return attachments.uppers_of(allocation.id) if attachments is not None else ()

    async def _use(self, allocation: Allocation, least: int) -> _Use:
        """Each file counts as at least so many bytes."""
        root, container = allocation.root, allocation.container
        volumes, log_bytes = self._volumes_of(allocation), self._log_bytes(allocation.id)

        def measure() -> _Use:
            own = disk_use.layer_bytes(root.upper, least) if root is not None else 0
            if container is not None and container.is_running:
                with contextlib.suppress(OSError):
                    own += disk_use.deleted_bytes(container.cgroup.members())
            return _Use(
                allocation,
                own,
                own + log_bytes + sum(disk_use.layer_bytes(each, least) for each in volumes),
            )

        return await asyncio.to_thread(measure)

    async def _evict(self, use: _Use, *, lacks_inodes: bool) -> None:
        allocation = use.allocation
        asked = f"asked for {allocation.disk_mib} MiB" if allocation.disk_mib else "asked for none"
        hint = "write less, delete temporary files, or write to a directory of the host"
        if allocation.held.kind == "function":
            hint += "; ephemeral_disk= asks for space"
        error = StorageFullError(
            f"its host ran out of disk space{' for more files' if lacks_inodes else ''}: it had"
            f" written {use.all_bytes / MIB:.0f} MiB and {asked}, the most over of all there",
            hint=hint,
            used_bytes=use.all_bytes,
        )
        log.warning("the disk is short", container=allocation.id, used_bytes=use.all_bytes)
        layers: list[tuple[Path, Saved]] = [(p, "/") for p in self._volumes_of(allocation)]
        if allocation.root is not None and allocation.is_saved is not None:
            layers.append((allocation.root.upper, allocation.is_saved))
        async with allocation.evicting(error):
            lacking = 2 * INODES_MIN * BLOCK_BYTES if lacks_inodes else self._lacking()[0]
            lacking -= 0 if allocation.is_saved is not None else use.root_bytes
            since_ns = 0 if lacks_inodes else max(self._whole_at_ns - FILLING_NS, 0)
            dropped = await asyncio.to_thread(
                shed,
                layers,
                lacking,
                for_inodes=lacks_inodes,
                since_ns=since_ns,
                prefixes=allocation.saved_below,
            )
            lost = [each for each in dropped if not allocation.is_optional(os.fsencode(each))]
            allocation.dropped_optional = len(dropped) - len(lost)
            if lost:
                more = f" and {len(lost) - NAMED_MAX:,} more" if len(lost) > NAMED_MAX else ""
                names = ", ".join(repr(each[-200:]) for each in lost[:NAMED_MAX])
                allocation.dropped = f"what was not saved yet of {names}{more} was dropped"
            if (root := allocation.root) is not None:
                await asyncio.to_thread(_let_go, root.path.parent, [upper for upper, _ in layers])


def _trash_bytes(trash: Path, least: int) -> int:
    """Return the space that comes back when the layers of ended containers have been deleted."""
    linked = {inode for layer in trash.glob("*") for inode in linked_inodes(layer / "upper")}
    return disk_use.used_bytes(trash, least, linked)


def _let_go(roots: Path, uppers: Sequence[Path]) -> None:
    """An overlay keeps the inodes of files that it has seen, also when they are dropped."""
    for upper in uppers:
        with contextlib.suppress(OSError):  # It is not mounted any more.
            libc.drop_cached_names(os.fsencode(roots / upper.parent.name))


def _leaves(allocation: Allocation) -> bool:
    """Whether its writable layer is about to be deleted."""
    container = allocation.container
    has_ended = container is not None and not container.is_running
    return allocation.shortage is not None or (has_ended and allocation.is_saved is None)
