"""Holds disk space that a daemon gives up in order to start on a full disk.

A start needs a few blocks and inodes: for SQLite's side files, scratch directories and a
certificate. It takes only a part of the ballast, because whatever has filled the disk may take the
rest of that part, and the next start needs room too.
"""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from hostd.errors import is_disk_full
from hostd.log import get_logger

log = get_logger(__name__)

BALLAST_BYTES: Final = 16 * 2**20
"""This is more than the recovery of a write-ahead log needs."""
START_BYTES: Final = 2 * 2**20
"""This is enough for a start, and for the commands that then delete something."""
SPARE_INODES: Final = 128


class Ballast:
    """The ballast beside one database. Its methods block, and raise nothing on a full disk."""

    def __init__(self, database: Path, size_bytes: int = BALLAST_BYTES) -> None:
        self._path = database.with_name(f"{database.name}.ballast")
        self._size_bytes = size_bytes

    def make_room_for_start(self) -> None:
        """Give up a part of the ballast if the disk lacks the room for a start."""
        if self._free_bytes() < START_BYTES and not self._can_allocate(START_BYTES):
            self.release(START_BYTES)

    def release(self, size_bytes: int, *, kept_bytes: int = 0) -> bool:
        """Give up so many bytes as far as ``kept_bytes`` stay, and return whether any were."""
        held = self._held_bytes()
        if held <= kept_bytes:
            return False
        left = max(held - size_bytes, kept_bytes)
        try:
            os.truncate(self._path, left)  # Removing it frees nothing while a program has it open.
            if not left:
                self._path.unlink()
        except OSError:
            return False
        log.warning("the disk is full, so ballast is given up", left_bytes=left)
        return True

    def refill(self, *, is_stopping: bool = False) -> None:
        """Grow to the full size if there is ample room. A daemon that stops takes what it finds."""
        with suppress(OSError):
            held = self._held_bytes()
            room = self._free_bytes() - (0 if is_stopping else 3 * self._size_bytes)
            if (growth := min(self._size_bytes - held, room)) > 0:
                with open(os.open(self._path, os.O_RDWR | os.O_CREAT, 0o600), "r+b") as file:
                    os.posix_fallocate(file.fileno(), held, growth)

    def _held_bytes(self) -> int:
        try:
            return self._path.stat().st_size
        except OSError:
            return 0

    def _free_bytes(self) -> int:
        disk = os.statvfs(self._path.parent)
        return disk.f_bavail * disk.f_frsize

    def _can_allocate(self, size_bytes: int) -> bool:
        """Try it, because root may use blocks that the file system does not call available."""
        try:
            with tempfile.TemporaryFile(dir=self._path.parent) as file:
                os.posix_fallocate(file.fileno(), 0, size_bytes)
        except OSError as error:
            return not is_disk_full(error)
        return True


def balance_spare_inodes(directory: Path) -> None:
    """Keep empty files in a directory, or delete them if the disk has run out of inodes."""
    disk = os.statvfs(directory.parent)
    if not disk.f_files:  # The file system has no fixed number of inodes.
        return
    with suppress(OSError):
        if disk.f_favail < SPARE_INODES // 2:
            for each in directory.iterdir():
                each.unlink()
        elif disk.f_favail > 4 * SPARE_INODES:
            directory.mkdir(0o700, exist_ok=True)
            for name in set(map(str, range(SPARE_INODES))).difference(os.listdir(directory)):
                (directory / name).touch()
