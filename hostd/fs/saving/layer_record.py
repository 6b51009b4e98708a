"""The file beside a writable layer that says whose files the layer holds.

    <layer>/in-use    the record, from the container's start
    <layer>/unsaved   the same file, once the layer is synced while its last save fails or lasts

A layer that has either file is never deleted. ``runtime/saving`` defines the record's
content, and removes the file when everything is saved.
"""

from __future__ import annotations

import contextlib
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.fs.durable import sync_directory, syncfs

IN_USE: Final = "in-use"
UNSAVED: Final = "unsaved"


@dataclass(frozen=True, slots=True)
class LayerRecord:
    """The record of one layer. Its methods block and raise OSError."""

    upper: Path

    def exists(self) -> bool:
        """Return whether the layer may have files that must be saved."""
        return self.upper.with_name(IN_USE).exists() or self.has_failed_save()

    def has_failed_save(self) -> bool:
        """Return whether the container has ended in order, and only its save has failed."""
        return self.upper.with_name(UNSAVED).exists()

    def write(self, content: bytes) -> None:
        """Create the record unless there is one. It is on the disk after ``sync``."""
        if not self.exists():
            try:
                self.upper.with_name(IN_USE).write_bytes(content)
            except OSError:
                self.remove()
                raise

    def read(self) -> bytes:
        """Return the record's content."""
        return self.upper.with_name(UNSAVED if self.has_failed_save() else IN_USE).read_bytes()

    def sync(self) -> None:
        """Put a new record on the disk, with the names that lead to it."""
        with contextlib.suppress(FileNotFoundError):  # A short job has ended meanwhile.
            with self.upper.with_name(IN_USE).open("rb") as file:
                os.fsync(file.fileno())
            sync_directory(str(self.upper.parent))

    def mark_failed_save(self) -> None:
        """Note that the layer is complete. This needs no room on the disk."""
        fd = os.open(self.upper.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            # The files go first: after a power cut, the mark promises that none of them is torn.
            syncfs(fd)
            with contextlib.suppress(FileNotFoundError):
                os.rename(IN_USE, UNSAVED, src_dir_fd=fd, dst_dir_fd=fd)
            os.fsync(fd)
        finally:
            os.close(fd)

    def remove(self) -> None:
        """Allow the layer's deletion."""
        for name in (IN_USE, UNSAVED):
            self.upper.with_name(name).unlink(missing_ok=True)
