"""Mounts that come and go while a container runs, also under gVisor.

They are made on the host, below the container's root, where the file API of sandboxes sees them.
For gVisor that root is a shared mount, and the root of its file server a slave: the kernel repeats
each mount there, and refuses an unmount while the copy is in use (mount_namespaces(7)). crun makes
every root private, so other containers get their copy through ``change_inside``.

These calls may wait for the image's file system: run them in a thread.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

from hostd.fs import RootFS, mounting
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.volumes import mount_program

SWAP_TIMEOUT_S = 20.0
_DIRECTORY = os.O_PATH | os.O_DIRECTORY


def set_propagation(root: RootFS, *, is_shared: bool) -> None:
    """Say whether mounts below a root reach its container, which is yet to be created. OSError."""
    syscalls.mount(
        "none", root.path, flags=syscalls.MS_SHARED if is_shared else syscalls.MS_PRIVATE
    )


def change_inside(pid: int, source: Path, *, target: str, how: str) -> None:
    """Change a mount in the namespace of a process, as ``mount_program`` describes. OSError."""
    _run(how, str(pid), str(source), target.rstrip("/"))


def copy_mounts(from_pid: int, to_pid: int, sources: Mapping[str, str]) -> None:
    """Show paths of one process at the targets that map to them in another's namespace. OSError."""
    pairs = [path for pair in sources.items() for path in pair]
    _run("copy", str(from_pid), str(to_pid), *pairs)


def _run(*arguments: str) -> None:
    try:
        subprocess.run(
            [sys.executable, "-I", "-S", mount_program.__file__, *arguments],
            check=True,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=SWAP_TIMEOUT_S,
        )
    except subprocess.CalledProcessError as error:
        raise OSError(error.returncode, error.stderr.decode().strip()) from error
    except subprocess.TimeoutExpired as error:
        raise TimeoutError(0, f"it took more than {SWAP_TIMEOUT_S:g} s") from error


class LiveMount:
    """A mount point in a hostile root, held by its parent's descriptor until ``close``."""

    def __init__(self, root: RootFS, path: str, *, is_mounted: bool = False) -> None:
        """Make the directory if it is absent. One that is mounted is not touched: it may block.

        Raises:
            OSError, ContainerStartError: the path is no directory, or has a symbolic link in it.
        """
        inner = PurePosixPath(path.lstrip("/"))
        with rootfs.opened(root.path) as root_fd:
            if not is_mounted:
                rootfs.make_directory(root_fd, path, owner=root.owner_id)
                os.close(syscalls.open_beneath(root_fd, str(inner), _DIRECTORY))
            self._parent = syscalls.open_beneath(root_fd, str(inner.parent), _DIRECTORY)
        self._name = inner.name
        self._path = Path(f"/proc/self/fd/{self._parent}", inner.name)

    def mount(self, source: Path, directory: Path, *, read_only: bool) -> None:
        """Show a directory of the mount at ``source`` here. OSError."""
        # A remount does not propagate, so the flags are set where the bind takes them from.
        flags = syscalls.MS_REMOUNT | syscalls.MS_BIND | syscalls.MS_NOSUID | syscalls.MS_NODEV
        syscalls.mount("none", source, flags=flags | (syscalls.MS_RDONLY if read_only else 0))
        target = syscalls.open_beneath(self._parent, self._name, _DIRECTORY)
        try:
            syscalls.mount(str(directory), f"/proc/self/fd/{target}", flags=syscalls.MS_BIND)
        finally:
            os.close(target)

    def unmount(self, *, lazy: bool) -> None:
        """Take it away. OSError; EBUSY: it is in use, and stays unless ``lazy``."""
        mounting.unmount(self._path, lazy=lazy)

    def close(self) -> None:
        """Take it away even if it is in use; once."""
        with contextlib.suppress(OSError):  # Nothing is mounted.
            syscalls.unmount(self._path)
        os.close(self._parent)
