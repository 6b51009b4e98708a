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
from collections.abc import Collection, Iterable
from pathlib import Path

from hostd.fs.saving.linking import linked_inodes

LOOK_S = 1.0
REST_FACTOR = 20
"""The pause is so many times as long as the last look: large trees cost 5 % of a core."""
BLOCK_BYTES = 512
"""The unit of ``st_blocks`` (stat(2))."""


def used_bytes(top: Path, each_bytes_min: int = 0, linked: Collection[int] = ()) -> int:
    """Disk space below a directory that changes meanwhile, hard links counted once; blocking."""
    blocks: dict[int, int] = {}
    waiting = [str(top)]
    while waiting:
        with contextlib.suppress(OSError), os.scandir(waiting.pop()) as entries:
            for entry in entries:
                with contextlib.suppress(FileNotFoundError):
                    status = entry.stat(follow_symlinks=False)
                    if status.st_nlink == 1 or entry.inode() not in linked:
                        blocks[entry.inode()] = status.st_blocks
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(entry.path)
    return sum(max(each * BLOCK_BYTES, each_bytes_min) for each in blocks.values())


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
