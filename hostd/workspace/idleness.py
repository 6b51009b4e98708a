"""Finds out whether anybody uses a workspace, and writes warnings to its terminals.

A connection is no sign of use, because an editor stays connected for weeks. Input at a terminal is
one, and so are work for the processor, lasting traffic, changed files, a program that waits for
hostd, and a fresh ``IN_USE_FILE``. What is unknown counts as use.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from hostd.clock import Clock
from hostd.errors import Error
from hostd.runtime import Container, syscalls
from hostd.runtime.oci import rootfs

IN_USE_FILE = "/tmp/.workspace-in-use"
BUSY_CORES = 0.1
"""The servers of editors and notebooks need less than this while they wait."""
BUSY_BYTES_PER_S = 4096
"""Their keep-alive messages are far less than this."""
OF_TOOLS = re.compile(r"/\.|^/(dev|proc|run|var/log)/|^/tmp/(hostd-|vscode-|code-)|^/memfd:")
"""They write their logs and their state to hidden files and to these places, also while idle."""


class Activity:
    """Compares a container with how it was at the last look. Its methods block."""

    def __init__(self, container: Container, api_socket: Path) -> None:
        self._container = container
        self._api_socket = api_socket
        self._looked_s, self._cpu_s = time.monotonic(), container.usage().cpu_s
        self._touched_ns = self._traffic_bytes = 0
        self._had_traffic = False

    def was_used(self, carried_bytes: int) -> bool:
        """Return whether there was a sign of use since the last call, apart from changed files.

        Args:
            carried_bytes: all that the host has carried for the container outside its network.
        """
        looked_s, cpu_s, touched_ns = self._looked_s, self._cpu_s, self._touched_ns
        traffic_bytes, had_traffic = self._traffic_bytes, self._had_traffic
        self._looked_s, self._cpu_s = time.monotonic(), self._container.usage().cpu_s
        try:
            self._touched_ns = max(self._touches(), default=0)
            self._traffic_bytes = carried_bytes + self._network_bytes()
            is_waiting = self._is_connected_to_api()
        except Error, OSError:
            return True
        span_s = self._looked_s - looked_s
        self._had_traffic = self._traffic_bytes - traffic_bytes > BUSY_BYTES_PER_S * span_s
        is_busy = not self._cpu_s or self._cpu_s - cpu_s > BUSY_CORES * span_s
        # One burst is not enough, because an editor looks for updates now and then.
        is_transferring = had_traffic and self._had_traffic
        return is_busy or is_transferring or is_waiting or self._touched_ns > touched_ns

    def _network_bytes(self) -> int:
        lines = Path(f"/proc/{self._container.pid}/net/dev").read_text().splitlines()[2:]
        rows = (line.replace(":", " ").split() for line in lines)
        return sum(int(row[1]) + int(row[9]) for row in rows if row[0] != "lo")

    def _is_connected_to_api(self) -> bool:
        """Linux lists the daemon's end of a connection in the client's network namespace."""
        sockets = Path(f"/proc/{self._container.pid}/net/unix").read_bytes()
        return b" %s\n" % os.fsencode(self._api_socket) in sockets

    def _touches(self) -> Iterator[int]:
        """Yield when each terminal last had input, and when ``IN_USE_FILE`` was touched."""
        with _root(self._container) as root_fd:
            yield from (os.fstat(each).st_atime_ns for each in _terminals(root_fd))
            with contextlib.suppress(OSError), rootfs.opened_file(root_fd, IN_USE_FILE) as fd:
                yield min(os.fstat(fd).st_mtime_ns, time.time_ns())


def newest_change_s(container: Container, tops: Sequence[Path], clock: Clock) -> float:
    """Return the wall time of the last change to a person's file, or 0. Blocks.

    Args:
        tops: the directories of this host that only the container writes to. In a directory that
            it shares with others, only the files count that it has open for writing.
    """
    times = itertools.chain(*map(_change_times, tops), _open_change_times(container))
    return max((each for each in times if each <= clock.wall_us() / 1e6), default=0.0)


def _change_times(top: Path) -> Iterator[float]:
    directories = [""]
    while directories:
        directory = directories.pop()
        with contextlib.suppress(OSError), os.scandir(f"{top}{directory}") as entries:
            for entry in entries:
                if OF_TOOLS.search(path := f"{directory}/{entry.name}"):
                    continue
                with contextlib.suppress(OSError):  # It was deleted meanwhile.
                    if entry.is_dir(follow_symlinks=False):
                        directories.append(path)
                    else:
                        yield entry.stat(follow_symlinks=False).st_ctime


def _open_change_times(container: Container) -> Iterator[float]:
    for pid in container.others():
        with contextlib.suppress(OSError):  # It has ended.
            for link in Path(f"/proc/{pid}/fd").iterdir():
                with contextlib.suppress(OSError):  # It was closed.
                    path, is_written = os.readlink(link), link.lstat().st_mode & stat.S_IWUSR
                    if not is_written or not path.startswith("/") or OF_TOOLS.search(path):
                        continue
                    if stat.S_ISREG((status := link.stat()).st_mode):
                        yield status.st_mtime


def warn_terminals(container: Container, text: str) -> bool:
    """Write a line to every terminal that takes it at once, and return whether any has. Blocks."""
    is_written = False
    with contextlib.suppress(Error, OSError), _root(container) as root_fd:
        for terminal in _terminals(root_fd):
            flags = os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY | os.O_CLOEXEC
            with (
                contextlib.suppress(OSError),
                open(os.open(f"/proc/self/fd/{terminal}", flags), "wb", buffering=0) as file,
            ):
                is_written |= bool(file.write(f"\r\nhostd: {text}\r\n".encode(errors="replace")))
    return is_written


def _root(container: Container) -> contextlib.AbstractContextManager[int]:
    return rootfs.opened(Path(f"/proc/{container.pid}/root"))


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
