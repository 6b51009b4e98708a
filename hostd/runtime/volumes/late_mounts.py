"""Waits for file systems that /etc/fstab lists and that are not mounted yet.

After a boot an NFS server may answer late. Work that started meanwhile would find an empty mount
point, and write its results to the disk below it, where the later mount hides them.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection
from pathlib import Path, PurePosixPath

from hostd.clock import scaled
from hostd.errors import ConnectionError
from hostd.fs import mounting
from hostd.runtime.volumes.directory_threads import DirectoryThreads
from hostd.runtime.volumes.real_paths import real_path

FSTAB = Path("/etc/fstab")
WAIT_S = scaled(300.0)
POLL_S = scaled(1.0)


def missing_mounts(directories: Collection[str]) -> list[str]:
    """Return the mount points of fstab that contain one of the directories and are not mounted.

    Blocks on the file system. An automounter's mount point counts as mounted.
    """
    wanted = [PurePosixPath(os.path.realpath(each)) for each in directories]
    points = (real_path(each) for each in mounting.fstab_points(FSTAB))
    listed = [p for p in points if p != "/" and any(each.is_relative_to(p) for each in wanted)]
    mounted = {str(each.path) for each in mounting.mount_entries()} if listed else set()
    return [point for point in listed if point not in mounted]


async def wait_mounted(
    directories: Collection[str], notify: Callable[[str], None], threads: DirectoryThreads
) -> None:
    """Wait until the directories' file systems are mounted, and say so once if that takes time.

    Raises:
        ConnectionError: one is still missing after ``WAIT_S``, or does not answer.
    """
    loop, is_told = asyncio.get_running_loop(), False
    until_s = loop.time() + WAIT_S
    while missing := await threads.run(directories, lambda: missing_mounts(directories)):
        if loop.time() >= until_s:
            raise ConnectionError(
                f"{missing[0]} is listed in /etc/fstab, but is not mounted on this host",
                hint=f"the administrator runs: mount {missing[0]}",
            )
        if not is_told:
            notify(f"waiting for this host to mount {missing[0]}")
            is_told = True
        await asyncio.sleep(POLL_S)
