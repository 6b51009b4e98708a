"""Watches the moments at which overlays copy a file from a lower layer to the upper directory.

Such a *copy-up* precedes the first change of a file. A mapping that was made before it goes on
showing the lower file (docs.kernel.org/filesystems/overlayfs.html, "Non-standard behavior").

The kernel makes each copy in the overlay's work directory. A fanotify(7) permission mark on that
directory therefore holds a process at its copy-ups and at no other open, while
``copy_up_program.py`` looks at its mappings. So even a process that exits at once is seen.
A copy that has only metadata, as after a rename, gets its data later and where it lies. So it has
a mark of its own until then.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import json
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from hostd.fs.mounts import copy_up_program
from hostd.fs.mounts.copy_up_program import OPEN_PERM
from hostd.fs.rootfs import RootFS
from hostd.linux import libc
from hostd.log import get_logger

log = get_logger(__name__)

# linux/fanotify.h
_CLOEXEC: Final = 0x1
_NONBLOCK: Final = 0x2
_CLASS_CONTENT: Final = 0x4
_UNLIMITED_QUEUE_AND_MARKS: Final = 0x30
_MARK_ADD: Final = 0x1
_MARK_DONT_FOLLOW: Final = 0x4
_EVENT_ON_CHILD: Final = 0x800_0000
_AT_FDCWD: Final = -100


class CopyUps:
    """The watch of one host, which begins with its first use. Its methods run on the loop."""

    def __init__(self) -> None:
        self.generation = 0
        """This grows when the watch is lost, after which everything must be watched again."""
        self._group = -1
        self._program: asyncio.subprocess.Process | None = None
        self._watching: asyncio.Task[None] | None = None
        self._starting = asyncio.Lock()
        self._is_unavailable = False

    async def watch_container(self, cgroup: Path, note: Path) -> None:
        """Have the copy-ups of a control group's processes written to a note."""
        async with self._starting:
            if self._program is None and not self._is_unavailable:
                try:
                    await self._start()
                except OSError as error:
                    self._is_unavailable = self._group < 0
                    self._close_group()
                    log.warning("jobs are not checked for outdated mappings", why=str(error))
        self._send(cgroup, note)

    def forget_container(self, cgroup: Path) -> None:
        """End ``watch_container``. The marks of overlays go with their directories."""
        self._send(cgroup, None)

    def watch_overlay(self, root: RootFS, *, is_unused: bool) -> None:
        """Hold the copy-ups of a mounted overlay. This looks up no path in the overlay itself.

        Args:
            is_unused: no container has had it yet, so no path in its upper leads through a link.
        """
        if self._program is None:
            return
        with contextlib.suppress(FileNotFoundError):  # A reload has replaced the overlay.
            self._mark(os.fsencode(root.work / "work"), OPEN_PERM | _EVENT_ON_CHILD)
            if is_unused:
                for path in root.joined_links:  # These get their data where they lie.
                    self._mark(os.fsencode(root.upper) + path, OPEN_PERM)

    async def close(self) -> None:
        """End the program, which lets every copy-up go on."""
        self._is_unavailable = True
        if self._program is not None and self._watching is not None:
            with contextlib.suppress(ProcessLookupError):
                self._program.kill()
            await self._watching

    async def _start(self) -> None:
        flags = _CLOEXEC | _NONBLOCK | _CLASS_CONTENT | _UNLIMITED_QUEUE_AND_MARKS
        opening = os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC
        self._close_group()
        self._group = libc.checked(libc.c.fanotify_init(flags, opening), "fanotify")
        self._program = await asyncio.create_subprocess_exec(
            *(sys.executable, "-IS", copy_up_program.__file__, str(self._group)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.DEVNULL,
            pass_fds=[self._group],
            start_new_session=True,
        )
        waiting = self._outlive(self._program)
        self._watching = asyncio.create_task(waiting)  # noqa: TID251 - close awaits it

    async def _outlive(self, program: asyncio.subprocess.Process) -> None:
        """Close the group as soon as nobody answers it, since containers would wait for ever."""
        try:
            await program.wait()
        finally:
            self._program = None
            self._close_group()
            self.generation += 1

    def _close_group(self) -> None:
        if self._group >= 0:
            os.close(self._group)
            self._group = -1

    def _send(self, cgroup: Path, note: Path | None) -> None:
        if self._program is not None and self._program.stdin is not None:
            request = json.dumps([str(cgroup), note and str(note)])
            self._program.stdin.write(request.encode() + b"\n")

    def _mark(self, path: bytes, mask: int) -> None:
        flags = _MARK_ADD | _MARK_DONT_FOLLOW
        libc.checked(
            libc.c.fanotify_mark(self._group, flags, ctypes.c_uint64(mask), _AT_FDCWD, path)
        )


def read_note(note: Path) -> Iterator[tuple[int, frozenset[bytes]]]:
    """Yield the upper inode of each noted copy-up, with the paths that were mapped just then."""
    paths = frozenset[bytes]()
    with contextlib.suppress(FileNotFoundError), note.open("rb") as file:
        for line in file:
            try:
                inode, names = json.loads(line)
            except ValueError:  # A full disk has torn the line, or it is being written.
                continue
            if names is not None:
                paths = frozenset(map(os.fsencode, names))
            yield inode, paths
