"""Brings a program of the host into running containers, read-only.

A host gathers its files once, in memory, when they are first needed. They are mounted only in
containers that need them, so no start pays for them, and containers of an earlier daemon get them
too. Everything here blocks: run it in a thread.
"""

from __future__ import annotations

import contextlib
import os
import threading
from collections.abc import Callable
from pathlib import Path, PurePosixPath

from hostd.fs import mounting
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.volumes import live_mount


class Kit:
    """One program's files on this host. The runtime's sweep removes their mount."""

    def __init__(self, directory: Path, target: str, fill: Callable[[int], None]) -> None:
        """``fill`` gets the descriptor of an empty directory, and puts the files into it."""
        self._directory = directory
        self._target = target
        self._fill = fill
        self._gathering = threading.Lock()

    def mount_in(self, pid: int) -> None:
        """Show the files in the container of a process, in place of an earlier daemon's.

        Raises:
            OSError, ContainerStartError: they cannot be gathered or mounted.
        """
        with self._gathering:
            if not self._directory.is_mount():
                self._gather()
        with rootfs.opened(Path(f"/proc/{pid}/root")) as root_fd:
            device, is_mount = _make_mount_point(root_fd, PurePosixPath(self._target[1:]))
        if device == self._directory.stat().st_dev:
            return
        for how in ("remove", "add") if is_mount else ("add",):
            live_mount.change_inside(pid, self._directory, target=self._target, how=how)

    def _gather(self) -> None:
        """Fill a tmpfs of its own, because the run directory's often forbids programs."""
        with mounting.detached_tmpfs() as tree:
            self._fill(tree)
            Path(f"/proc/self/fd/{tree}").chmod(0o755)
            self._directory.parent.mkdir(mode=0o700, exist_ok=True)
            self._directory.mkdir(exist_ok=True)
            mounting.attach(tree, self._directory)


def _make_mount_point(root_fd: int, target: PurePosixPath) -> tuple[int, bool]:
    """Return the device of what is at the target, and whether that is a mount.

    No link is followed, because the container could lead the daemon into a host directory by one.
    """
    parent = syscalls.open_beneath(root_fd, str(target.parent), os.O_PATH | os.O_DIRECTORY)
    try:
        with contextlib.suppress(FileExistsError):
            os.mkdir(target.name, dir_fd=parent)
        device = os.stat(target.name, dir_fd=parent, follow_symlinks=False).st_dev
        return device, device != os.fstat(parent).st_dev
    finally:
        os.close(parent)
