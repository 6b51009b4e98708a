"""Lends the project's files to a step, finds out which of them it reads, and takes them back."""

from __future__ import annotations

import contextlib
import filecmp
import hashlib
import os
import shutil
from pathlib import Path

from hostd.runner.project.opened import OpenedPaths

LARGE_BYTES = 16 << 20
_PACKAGE_SUFFIXES = (".whl", ".tar.gz", ".so", ".a", ".lock")


class Checkout:
    """The copy of a project's files at the path at which its jobs will have them."""

    def __init__(self, source: Path, root: Path, *, links_data: bool) -> None:
        """Make the copy, with the files' own times.

        With ``links_data``, large files other than packages are only linked.
        """
        self._source, self._root = source, root
        self.files: list[str] = []
        self._links: list[str] = []
        self._directories: list[str] = []
        root.mkdir(parents=True, exist_ok=True)
        for parent, directories, names in os.walk(source):
            for name in (*directories, *names):
                self._copy(Path(parent, name), links_data)
        for path in (*self.files, *self._directories):
            mtime_ns = (source / path).stat().st_mtime_ns
            os.utime(root / path, ns=(mtime_ns, mtime_ns))
        self._opened = OpenedPaths(root, self._directories)

    def _copy(self, origin: Path, links_data: bool) -> None:
        path = str(origin.relative_to(self._source))
        target = self._root / path
        if origin.is_dir() and not origin.is_symlink():
            target.mkdir(exist_ok=True)
            self._directories.append(path)
            return
        target.unlink(missing_ok=True)
        is_data = origin.lstat().st_size > LARGE_BYTES and not path.endswith(_PACKAGE_SUFFIXES)
        if origin.is_symlink() or (links_data and is_data):
            target.symlink_to(os.readlink(origin) if origin.is_symlink() else origin)
            self._links.append(path)
        else:
            shutil.copy(origin, target)
            self.files.append(path)

    def read_files(self) -> list[str]:
        """Stop watching, and return the files that were opened, linked, moved or deleted."""
        self._opened.stop()
        return [path for path in self.files if self._was_read(path) or self._was_linked(path)]

    def _was_linked(self, path: str) -> bool:
        return (self._root / path).stat().st_nlink > 1

    def listed_directories(self) -> list[str]:
        """Return the directories below the root whose names were read."""
        return [path for path in self._directories if self._was_read(path)]

    def _was_read(self, path: str) -> bool:
        return path in self._opened or not (self._root / path).exists()

    def digest(self, path: str) -> str:
        """Return the digest of a file as it was sent, or that of the names in a directory."""
        hasher, origin = hashlib.sha256(), self._source / path
        if origin.is_dir():
            hasher.update("\0".join(sorted(os.listdir(origin))).encode())
        else:
            with origin.open("rb") as file:
                for piece in iter(lambda: file.read(1 << 20), b""):
                    hasher.update(piece)
        return f"sha256:{hasher.hexdigest()}"

    def changed_files(self) -> list[str]:
        """Return the files that the step has changed or deleted."""

        def is_changed(path: str) -> bool:
            copy, origin = self._root / path, self._source / path
            if not copy.is_file():
                return True
            is_touched = copy.stat().st_mtime_ns != origin.stat().st_mtime_ns
            return is_touched and not filecmp.cmp(copy, origin, shallow=False)

        return list(filter(is_changed, self.files))

    def remove(self) -> None:
        """Leave only what the step has made. Everybody in the lab can read an image."""
        for path in (*self.files, *self._links):
            with contextlib.suppress(OSError):
                (self._root / path).unlink()
        for path in (*reversed(self._directories), "."):
            shutil.rmtree(self._root / path / "__pycache__", ignore_errors=True)
            with contextlib.suppress(OSError):
                (self._root / path).rmdir()
