"""One directory of a store: its layout, and how much of its disk content may take."""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

from hostd.fs.disks.disk_calls import DiskCalls
from hostd.fs.durable import sync_directory
from hostd.fs.scratch import Scratch
from hostd.ids import Digest, hex_of

FAN_OUT: Final = tuple(f"{number:02x}" for number in range(256))
OWNER: Final = "owner"
"""The file in an added directory that names its store."""


class Space(NamedTuple):
    """The size of a store's disks, and what is free there, including the reserve."""

    total_bytes: int
    free_bytes: int


class StoreDirectory:
    """Holds blobs, and the unfinished files that become blobs by a rename."""

    def __init__(self, root: Path, *, may_fail: bool) -> None:
        """Make the layout. If it ``may_fail``, a broken disk looks empty and full at once."""
        self.root = root
        self.objects = root / "objects"
        self.late = root / "late"
        self.partial = root / "partial"
        self.quarantine = root / "quarantine"
        self.withheld_bytes = 0
        """The part of the disk that is not the store's."""
        self.tolerated: tuple[type[OSError], ...] = (OSError,) if may_fail else ()
        """The errors that only mean that this directory's blobs are absent."""
        self.calls = DiskCalls()
        self.writes = 1
        self.synced_writes = 0
        """It equals ``writes`` when all blobs are durable, also those of an earlier process."""
        self._is_dead = False
        self._last_disk = Space(0, 0)
        self._objects = str(self.objects)
        for part in (root, self.objects, self.late, self.partial, self.quarantine):
            part.mkdir(mode=0o700, parents=True, exist_ok=True)
        if absent := set(FAN_OUT).difference(os.listdir(self.objects)):
            for name in sorted(absent):
                (self.objects / name).mkdir(0o700, exist_ok=True)
            for path in (self.objects, root):
                sync_directory(str(path))
        self.scratch = Scratch(root / "tmp")
        self.device = os.fstat(self.scratch.fd).st_dev

    def ask[T](self, call: Callable[[], T], default: T) -> T:
        """Return the result of a short call, or the default if an added disk hangs or fails."""
        if not self.tolerated:
            return call()
        with suppress(OSError):
            if not self._is_dead:
                return self.calls.ask(call, default)
        return default

    def exists(self, path: str | Path) -> bool:
        """Return whether a file of this directory is there, as far as its disk answers."""
        return self.ask(partial(os.access, path, os.F_OK), False)

    async def wait_exists(self, path: str | Path) -> bool:
        """Return what ``exists`` does. The event loop goes on while an added disk is asked."""
        if not self.tolerated or self._is_dead:
            return self.exists(path)
        return await self.calls.wait_answer(partial(os.access, path, os.F_OK), False)

    def unlink(self, path: str) -> None:
        """Remove a file of this directory, if it is there and its disk answers."""
        with suppress(FileNotFoundError):
            self.ask(partial(os.unlink, path), None)

    def file(self, name: Digest) -> str:
        """Return the path that a blob has in this directory."""
        text = hex_of(name)
        return f"{self._objects}/{text[:2]}/{text[2:]}"

    def late_file(self, name: Digest) -> str:
        """Return the path of a blob's second name, which it gets when it is fetched on demand."""
        text = hex_of(name)
        return f"{self.late}/{text[:2]}/{text[2:]}"

    def folder(self, name: Digest) -> str:
        """Return the folder of ``file``."""
        return f"{self._objects}/{name[7:9]}"

    def remove(self, name: Digest) -> None:
        """Remove both names of a blob, if it is here."""
        for path in (self.late_file(name), self.file(name)):
            self.unlink(path)

    def listing(self, folder: Path) -> list[str]:
        """Return the names in one of this directory's folders."""
        return self.ask(lambda: os.listdir(folder), [])

    def names(self, partition: int) -> list[Digest]:
        """Return the blobs whose digests begin with this byte."""
        part = FAN_OUT[partition]
        found = self.listing(self.objects / part)
        return [Digest(f"blake3:{part}{name}") for name in found if len(name) == 62]

    def is_readable(self) -> bool:
        """Return whether its folders can be layers of a mount."""
        return not self.tolerated or all(map(self.exists, (self.objects, self.late)))

    def is_working(self) -> bool:
        """Return False once an added disk has died, or was unmounted, emptied or made read-only."""
        return not self.tolerated or self.calls.ask(self._takes_writes, True)

    def _takes_writes(self) -> bool:
        # A file system that was shut down still shows the names in its cache, but opens no file.
        try:
            os.close(os.open(self.root / OWNER, os.O_RDONLY | os.O_CLOEXEC))
        except OSError as error:
            self._is_dead = error.errno == errno.EIO
        else:
            self._is_dead = False
        return not self._is_dead and os.access(self.scratch.path, os.W_OK)

    def disk(self) -> Space:
        """Return the figures of the whole file system. A silent disk has its last ones."""
        if not self.tolerated:
            return self._measure()
        self._last_disk = self.calls.ask(self._measure, self._last_disk)
        return self._last_disk

    def _measure(self) -> Space:
        with suppress(*self.tolerated):
            if not self.tolerated or self._takes_writes():
                disk = os.fstatvfs(self.scratch.fd)
                return Space(disk.f_blocks * disk.f_frsize, disk.f_bavail * disk.f_frsize)
        return Space(0, 0)
