"""Puts the files that a reading has copied on the disk, before their copies count as saved.

After a power cut, the directory is read again and taken for the newer state. Without this step it
could be older than its last save, and would undo that save.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from hostd.fs.durable import syncfs

SINGLY_MAX: Final = 16
"""Beyond so many files and directories, one sync of the whole file system costs less."""


class SourceSync:
    """Syncs what one reading has read. Its methods block and raise OSError."""

    def __init__(self, *, is_deferred: bool = False) -> None:
        """With ``is_deferred``, nothing is synced unless ``finish`` is called."""
        self._left = 0 if is_deferred else SINGLY_MAX

    def add(self, fd: int) -> None:
        """Sync an open file or directory, at once or in ``finish``."""
        self._left -= 1
        if self._left >= 0:
            os.fsync(fd)

    def add_unopened(self) -> None:
        """Have ``finish`` sync a file that another process has read."""
        self._left = -1

    def finish(self, top: Path) -> None:
        """Sync the rest, which lies below a directory."""
        if self._left < 0:
            fd = os.open(top, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                syncfs(fd)
            finally:
                os.close(fd)
