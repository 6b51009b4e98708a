"""Lends the project's files to a step, finds out which of them it reads, and takes them back.

What the step has changed stays in the image, and takes the place of the file that was sent.
"""

from __future__ import annotations

import contextlib
import filecmp
import hashlib
import os
import shutil
import stat
from pathlib import Path
from typing import Collection, Mapping

from hostd.runner.project.opened import OpenedPaths
from hostd.shared.project_inputs import sent_form

LARGE_BYTES = 16 << 20
_PACKAGE_SUFFIXES = (".whl", ".tar.gz", ".so", ".a", ".lock")


class Checkout:
    """The copy of a project's files at the path at which its jobs will have them."""

    def __init__(
        self, source: Path, root: Path, replaced: Mapping[str, str], *, links_data: bool
    ) -> None:
        """Make the copy, with the files' own times.

        Args:
            replaced: that of the report of the step before. Its versions stay in place.
            links_data: large files other than packages are only linked.
        """
        self._source, self._root = source, root
        self.files: list[str] = []
        self._links: dict[str, str] = {}
        self._replaced = dict(replaced)
        self._inherited: set[str] = set()
        self._directories: list[str] = []
        root.mkdir(parents=True, exist_ok=True)
        for parent, directories, names in os.walk(source):
            for name in (*directories, *names):
                self._copy(Path(parent, name), links_data)
        for path in {*self.files, *self._directories} - self._inherited:
            mtime_ns = (source / path).stat().st_mtime_ns
            os.utime(root / path, ns=(mtime_ns, mtime_ns))
        self._opened = OpenedPaths(root, self._directories)

    def _copy(self, origin: Path, links_data: bool) -> None:
        path = str(origin.relative_to(self._source))
        target = self._root / path
        if (form := self._replaced.get(str(target))) is not None and form == self._form(path):
            self._inherited.add(path)
            if target.is_file() and origin.is_file() and not origin.is_symlink():
                self.files.append(path)
            return
        self._replaced.pop(str(target), None)
        if not _is_directory(target.parent):  # An earlier step has put something else there.
            self._make_directory(os.path.dirname(path))
        if _is_directory(origin):
            self._make_directory(path)
            return
        if _is_directory(target):
            shutil.rmtree(target)
        target.unlink(missing_ok=True)
        is_data = origin.lstat().st_size > LARGE_BYTES and not path.endswith(_PACKAGE_SUFFIXES)
        if origin.is_symlink() or (links_data and is_data):
            self._links[path] = os.readlink(origin) if origin.is_symlink() else str(origin)
            target.symlink_to(self._links[path])
        else:
            shutil.copy(origin, target)
            self.files.append(path)

    def _make_directory(self, path: str) -> None:
        if not path:
            return
        target = self._root / path
        if not _is_directory(target.parent):
            self._make_directory(os.path.dirname(path))
        if not _is_directory(target):
            target.unlink(missing_ok=True)
            target.mkdir()
        self._inherited.discard(path)
        self._replaced.pop(str(target), None)
        self._directories.append(path)

    def _form(self, path: str) -> str:
        origin = self._source / path
        if origin.is_symlink():
            return sent_form(None, os.readlink(origin))
        return sent_form(None if origin.is_dir() else self.digest(path), None)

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
        """Return the digest of a file as it was sent, or that of the names in a directory.

        As for the client, a link, an empty directory and a missing path have none.
        """
        hasher, origin = hashlib.sha256(), self._source / path
        if origin.is_symlink() or not origin.exists():
            return ""
        if origin.is_dir():
            if not (names := sorted(os.listdir(origin))):
                return ""
            hasher.update("\0".join(names).encode())
        else:
            with origin.open("rb") as file:
                for piece in iter(lambda: file.read(1 << 20), b""):
                    hasher.update(piece)
        return f"sha256:{hasher.hexdigest()}"

    def changed_paths(self) -> list[str]:
        """Return the files, links and directories that this or an earlier step has replaced."""
        directories = set(self._directories)
        gone = {path for path in directories if not _is_directory(self._root / path)}

        def is_gone(path: str) -> bool:
            return bool(gone) and any(str(each) in gone for each in Path(path).parents)

        def is_changed(path: str) -> bool:
            copy, origin = self._root / path, self._source / path
            if path in self._links:
                return not copy.is_symlink() or os.readlink(copy) != self._links[path]
            if copy.is_symlink() or not copy.is_file():
                return True
            new, old = copy.stat(), origin.stat()
            if (new.st_mode ^ old.st_mode) & stat.S_IXUSR or new.st_size != old.st_size:
                return True
            is_touched = new.st_mtime_ns != old.st_mtime_ns
            return is_touched and not filecmp.cmp(copy, origin, shallow=False)

        lent = (*self.files, *self._links, *self._directories)
        changed = (e for e in lent if is_gone(e) or (e not in directories and is_changed(e)))
        return sorted({*self._inherited, *gone, *changed})

    def new_paths(self) -> list[str]:
        """Return the topmost paths that the steps have made among the project's files."""
        return [
            os.path.join(parent, name)
            for parent in ("", *self._directories)
            if _is_directory(self._root / parent)
            for name in sorted(os.listdir(self._root / parent))
            if name != "__pycache__" and not os.path.lexists(self._source / parent / name)
        ]

    def remove(self, kept: Collection[str]) -> dict[str, str]:
        """Leave only what the step has made and these paths, and return the report's ``replaced``.

        Those with whom an image is shared must not get the project's files with it.
        """
        for path in {*self.files, *self._links}.difference(kept):
            with contextlib.suppress(OSError):
                (self._root / path).unlink()
        for path in (*reversed(self._directories), "."):
            if path not in kept:
                shutil.rmtree(self._root / path / "__pycache__", ignore_errors=True)
                with contextlib.suppress(OSError):
                    (self._root / path).rmdir()
        return {**self._replaced, **{str(self._root / path): self._form(path) for path in kept}}


def _is_directory(path: Path) -> bool:
    return path.is_dir() and not path.is_symlink()
