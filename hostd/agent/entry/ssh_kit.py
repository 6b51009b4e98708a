"""Brings the SSH server's files into running containers, read-only.

A host gathers them once, in memory, when somebody first connects. They are mounted only in
containers that are entered by SSH, so no start pays for them, and containers of an earlier daemon
get them too. Everything here blocks: run it in a thread.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import threading
from pathlib import Path, PurePosixPath

from hostd.fs import mounting
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.volumes import live_mount
from hostd.ssh_server import KIT_TARGET

GATHER_TIMEOUT_S = 120.0
"""It takes half a second on a machine that is not busy."""
_TARGET = PurePosixPath(KIT_TARGET).relative_to("/")


class SshKit:
    """The server's files on this host. The runtime's sweep removes their mount."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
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
            device, is_mount = _make_mount_point(root_fd)
        if device == self._directory.stat().st_dev:
            return
        for how in ("remove", "add") if is_mount else ("add",):
            live_mount.change_inside(pid, self._directory, target=KIT_TARGET, how=how)

    def _gather(self) -> None:
        """Fill a tmpfs of its own, because the run directory's often forbids programs."""
        with mounting.detached_tmpfs() as tree:
            place = f"/proc/self/fd/{tree}"
            try:
                subprocess.run(
                    [sys.executable, "-m", "hostd.ssh_server.kit", place],
                    pass_fds=[tree],
                    stdin=subprocess.DEVNULL,
                    capture_output=True,
                    timeout=GATHER_TIMEOUT_S,
                    check=True,
                )
            except subprocess.CalledProcessError as error:
                last_line = error.stderr.decode(errors="replace").strip().rpartition("\n")[2]
                raise OSError(f"its files cannot be gathered: {last_line}") from error
            except subprocess.TimeoutExpired as error:
                raise OSError(f"its files were not gathered in {GATHER_TIMEOUT_S:g} s") from error
            Path(place).chmod(0o755)
            self._directory.parent.mkdir(mode=0o700, exist_ok=True)
            self._directory.mkdir(exist_ok=True)
            mounting.attach(tree, self._directory)


def _make_mount_point(root_fd: int) -> tuple[int, bool]:
    """Return the device of what is at the target, and whether that is a mount.

    No link is followed, because the container could lead the daemon into a host directory by one.
    """
    parent = syscalls.open_beneath(root_fd, str(_TARGET.parent), os.O_PATH | os.O_DIRECTORY)
    try:
        with contextlib.suppress(FileExistsError):
            os.mkdir(_TARGET.name, dir_fd=parent)
        device = os.stat(_TARGET.name, dir_fd=parent, follow_symlinks=False).st_dev
        return device, device != os.fstat(parent).st_dev
    finally:
        os.close(parent)
