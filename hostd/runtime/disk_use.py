"""The limit on what a container writes to its own root (``ephemeral_disk``).

The upperdir is measured now and then, as the kubelet does for ephemeral storage: project quotas
need a file system that was made for them, and a loop device would cost each start a mkfs. So a
container may be over its limit until the next look; deleted files that it holds open do not count.
"""

from __future__ import annotations

import asyncio
import contextlib
import glob
import os
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from hostd.fs.saving.linking import linked_inodes

LOOK_S = 1.0
REST_FACTOR = 20
"""The pause is so many times as long as the last look: large trees cost 5 % of a core."""
BLOCK_BYTES = 512
"""The unit of ``st_blocks`` (stat(2))."""
REMEMBERED_BYTES_MIN = 1 << 20
"""A file so large counts once even if it is moved during the walk. Smaller ones take no memory."""


def used_bytes(top: Path, each_bytes_min: int = 0, linked: Collection[int] = ()) -> int:
    """Disk space below a directory that changes meanwhile, hard links counted once; blocking."""
    small_bytes, by_inode = 0, dict[int, int]()
    for _, entry in entries_below(top):
        try:
            status = entry.stat(follow_symlinks=False)
        except OSError:
            continue
        size_bytes = max(status.st_blocks * BLOCK_BYTES, each_bytes_min)
        is_link = status.st_nlink > 1 and not entry.is_dir(follow_symlinks=False)
        if not is_link and size_bytes < REMEMBERED_BYTES_MIN:
            small_bytes += size_bytes
        elif not (is_link and status.st_ino in linked):
            by_inode[status.st_ino] = size_bytes
    return small_bytes + sum(by_inode.values())


class _Level(NamedTuple):
    """A directory on the way from the top to the one that is being read."""

    name: str
    inode: int
    waiting: list[str]
    """Its subdirectories that have not been read yet."""


def entries_below(top: Path) -> Iterator[tuple[int, os.DirEntry[str]]]:
    """Yield every entry below a directory, with a descriptor of the directory that has it.

    A container can nest directories beyond the length of any path, and beyond the number of
    descriptors that a process may have. So the walk moves one descriptor down and up.
    """
    try:
        fd = os.open(top, os.O_RDONLY | os.O_DIRECTORY)
    except OSError:
        return
    way: list[_Level] = []
    name: str | None = str(top)
    try:
        while name is not None:
            way.append(level := _Level(name, os.fstat(fd).st_ino, []))
            with contextlib.suppress(OSError), os.scandir(fd) as entries:
                for entry in entries:
                    yield fd, entry
                    if entry.is_dir(follow_symlinks=False):
                        level.waiting.append(entry.name)
            name = _enter_next(fd, way)
    finally:
        os.close(fd)


def _enter_next(fd: int, way: list[_Level]) -> str | None:
    """Move a descriptor to the next directory to read, and return its name; None at the end."""
    while way:
        if way[-1].waiting:
            if _move(fd, name := way[-1].waiting.pop()):
                return name
            continue
        way.pop()
        if way and not (_move(fd, "..") and os.fstat(fd).st_ino == way[-1].inode):
            # The directory was moved or deleted. What is left of the way is entered from the top.
            for depth, level in enumerate(way):
                if not _move(fd, level.name if depth else os.path.realpath(level.name)):
                    del way[depth:]
                    break
    return None


def _move(fd: int, name: str) -> bool:
    """Let a descriptor refer to another directory, and return whether that was there."""
    try:
        opened = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=fd)
    except OSError:
        return False
    try:
        os.dup2(opened, fd, inheritable=False)
    finally:
        os.close(opened)
    return True


def layer_bytes(upper: Path, each_bytes_min: int = 0) -> int:
    """As ``used_bytes`` for a writable layer, without the files that the store has taken over."""
    return used_bytes(upper, each_bytes_min, linked_inodes(upper))


def deleted_bytes(pids: Iterable[int]) -> int:
    """Disk space of the deleted files that these processes hold open; blocking."""
    blocks: dict[tuple[int, int], int] = {}
    for pid in pids:
        for link in glob.glob(f"/proc/{pid}/fd/*"):
            with contextlib.suppress(OSError):
                name = os.readlink(link)
                if name.endswith(" (deleted)") and not name.startswith(("/memfd:", "/dev/")):
                    status = os.stat(link)
                    blocks[status.st_dev, status.st_ino] = (
                        0 if status.st_nlink else status.st_blocks
                    )
    return sum(blocks.values()) * BLOCK_BYTES


async def wait_exceeded(top: Path, limit_bytes: int) -> int:
    """Return the bytes in use when they are over the limit. Callers cancel it."""
    loop, pause_s = asyncio.get_running_loop(), LOOK_S
    while True:
        await asyncio.sleep(pause_s)
        begun_s = loop.time()
        if (used := await asyncio.to_thread(used_bytes, top)) > limit_bytes:
            return used
        pause_s = max(LOOK_S, REST_FACTOR * (loop.time() - begun_s))
