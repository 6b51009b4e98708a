"""Keeps the files that a job leaves in ``/dev/shm``, as those of a temporary directory.

That directory is memory of the container, and would go with its last process. A descriptor holds
it until its files are copied into the job's root, where the last save finds them.
"""

from __future__ import annotations

import contextlib
import os
import posixpath
import re
import shutil
import stat
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from hostd.errors import Error
from hostd.jobs.elsewhere import SHARED_MEMORY_COPY, TEMPORARY_BYTES_MAX, TEMPORARY_FILES_MAX
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs

PATH: Final = "/dev/shm"
_SEGMENT: Final = re.compile(
    r"(\.|sem\.|psm_|pym-|torch_\d|nccl-|cuda\.shm\.|__KMP_|(vader|sm)_segment\.|ucx_shm_"
    r"|open_mpi\.|mpich_|plasma|joblib_memmapping_).*"
)
"""Libraries share memory between processes under these names."""


class SharedMemory:
    """The ``/dev/shm`` of one attempt."""

    def __init__(self) -> None:
        self._fd: int | None = None

    def hold(self, pid: int) -> None:
        """Open the directory through the container's init, unless that has ended."""
        with contextlib.suppress(Error, OSError), rootfs.opened(Path(f"/proc/{pid}/root")) as top:
            self._fd = syscalls.open_in_root(top, PATH, os.O_RDONLY | os.O_DIRECTORY)

    def close(self) -> None:
        """Give the memory back."""
        if self._fd is not None:
            os.close(self._fd)
            self._fd = None

    def copy_into(self, root: Path) -> str:
        """Copy the files, and return a sentence if any are left out. This blocks.

        Each entry at the top is copied whole or not at all, and the small ones go first. All of
        the container's processes must have ended.
        """
        if (fd := self._fd) is None:
            return ""
        try:
            names = (each for each in os.listdir(fd) if not _SEGMENT.fullmatch(each))
            entries = sorted((dict(_files(fd, each)) for each in names), key=_size)
            size = count = 0
            for files in entries:
                size, count = size + _size(files), count + len(files)
                if size > TEMPORARY_BYTES_MAX or count > TEMPORARY_FILES_MAX:
                    return f"hostd has not kept the largest entries of {PATH}, for their size"
                for path in files if _size(files) else ():
                    _copy(fd, path, root)
        except Error, OSError, RecursionError:  # The error would name a private file.
            return f"hostd could not keep all files of {PATH}"
        finally:
            self.close()
        return ""


def _size(files: dict[str, int]) -> int:
    return sum(files.values())


def _files(top: int, path: str) -> Iterator[tuple[str, int]]:
    """Yield the regular files at and below a path, with their sizes. Mounts are not entered."""
    status = os.lstat(path, dir_fd=top)
    if status.st_dev != os.fstat(top).st_dev:
        return
    if stat.S_ISREG(status.st_mode):
        yield path, status.st_size
    elif stat.S_ISDIR(status.st_mode):
        for name in os.listdir(f"/proc/self/fd/{top}/{path}"):
            yield from _files(top, f"{path}/{name}")


def _copy(top: int, path: str, root: Path) -> None:
    directory, name = posixpath.split(f"{SHARED_MEMORY_COPY}/{path}")
    with contextlib.ExitStack() as stack:
        root_fd = stack.enter_context(rootfs.opened(root))
        rootfs.make_directory(root_fd, directory)
        parent = syscalls.open_in_root(root_fd, directory, os.O_PATH | os.O_DIRECTORY)
        stack.callback(os.close, parent)
        with contextlib.suppress(FileNotFoundError):  # An earlier attempt may have left the name.
            os.unlink(name, dir_fd=parent)
        source = stack.enter_context(open(syscalls.open_beneath(top, path, os.O_RDONLY), "rb"))
        made = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644, dir_fd=parent)
        try:
            with open(made, "wb") as target:
                shutil.copyfileobj(source, target)
        except OSError:  # Half a file must not pass for a result.
            os.unlink(name, dir_fd=parent)
            raise
