"""Finds out whether anybody uses a workspace, and writes warnings to its terminals.

A connection is no sign of use, because an editor stays connected for weeks. Input at a terminal is
one, and so are work for the processor and a fresh ``IN_USE_FILE``. What is unknown counts as use.
"""

from __future__ import annotations

import contextlib
import os
import stat
import time
from collections.abc import Iterator
from pathlib import Path

from hostd.errors import Error
from hostd.runtime import Container, syscalls
from hostd.runtime.oci import rootfs

IN_USE_FILE = "/tmp/.workspace-in-use"
BUSY_CORES = 0.1
"""The servers of editors and notebooks need less than this while they wait."""


class Activity:
    """Compares a container with how it was at the last look. Its methods block."""

    def __init__(self, container: Container) -> None:
        self._container = container
        self._looked_s, self._cpu_s = time.monotonic(), container.usage().cpu_s
        self._touched_ns = 0

    def was_used(self) -> bool:
        """Return whether there was a sign of use since the last call."""
        before = self._looked_s, self._cpu_s, self._touched_ns
        self._looked_s, self._cpu_s = time.monotonic(), self._container.usage().cpu_s
        try:
            self._touched_ns = max(self._touches(), default=0)
        except (Error, OSError):
            return True
        is_busy = self._cpu_s - before[1] > BUSY_CORES * (self._looked_s - before[0])
        return is_busy or not self._cpu_s or self._touched_ns > before[2]

    def warn(self, text: str) -> bool:
        """Write a line to every terminal that takes it at once, and return whether any has."""
        is_written = False
        with contextlib.suppress(Error, OSError), self._root() as root_fd:
            for terminal in _terminals(root_fd):
                flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
                with (
                    contextlib.suppress(OSError),
                    open(os.open(f"/proc/self/fd/{terminal}", flags), "wb", buffering=0) as file,
                ):
                    is_written |= bool(
                        file.write(f"\r\nhostd: {text}\r\n".encode(errors="replace"))
                    )
        return is_written

    def _root(self) -> contextlib.AbstractContextManager[int]:
        return rootfs.opened(Path(f"/proc/{self._container.pid}/root"))

    def _touches(self) -> Iterator[int]:
        """Yield when each terminal last had input, and when ``IN_USE_FILE`` was touched."""
        with self._root() as root_fd:
            yield from (os.fstat(each).st_atime_ns for each in _terminals(root_fd))
            with contextlib.suppress(OSError), rootfs.opened_file(root_fd, IN_USE_FILE) as fd:
                yield min(os.fstat(fd).st_mtime_ns, time.time_ns())


def _terminals(root_fd: int) -> Iterator[int]:
    """Yield a path descriptor of each terminal of a container."""
    for name in filter(str.isdigit, rootfs.list_directory(root_fd, "/dev/pts")):
        try:
            fd = syscalls.open_in_root(root_fd, f"/dev/pts/{name}", os.O_PATH | os.O_NOFOLLOW)
        except FileNotFoundError:
            continue
        try:
            if stat.S_ISCHR(os.fstat(fd).st_mode):
                yield fd
        finally:
            os.close(fd)
