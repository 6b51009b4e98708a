"""The directory in which a host keeps one live volume.

    <data>/live-volumes/<id>.<epoch>/
        files          the volume
        saved          the id of the image that was saved last; the state may lag behind
        unsaved        exists while the directory may differ from the state's newest version
        other-owners   exists if some files may not be root's (``owners.py``)
        incoming       the files of a client's change, until all of them have arrived
        nfs-clients    the clients that may take their locks back after a reboot

Containers change ``files`` at any moment, so everything here goes by descriptors, and no link leads
out of it.
"""

from __future__ import annotations

import contextlib
import errno
import os
import shutil
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.errors import InvalidError, NotFoundError
from hostd.fs import ImageStore, Node, Tree
from hostd.fs.saving.file_reader import O_DIRECTORY, status_of
from hostd.fs.saving.restoring import restore_tree
from hostd.fs.saving.small_files import O_FILE
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.tree import merge_layer
from hostd.fs.volumes import removable_names
from hostd.ids import ImageId
from hostd.runtime import syscalls
from hostd.runtime.homes.saved_directory import SavedDirectory
from hostd.runtime.notes import read_note, write_note

_SQLITE_HEADER, _WAL_AT, _WAL_VERSIONS = b"SQLite format 3\0", 18, b"\2\2"
SQLITE_PAGE_BYTES_MIN: Final = 512


@dataclass(frozen=True, slots=True)
class LiveDirectory(SavedDirectory):
    """One live volume on its host's disk. Its methods block."""

    @property
    def unsaved_mark(self) -> Path:
        """The file that keeps the directory from being deleted after a forced move."""
        return self.directory / "unsaved"

    @property
    def owners_mark(self) -> Path:
        """The file that says that some files may not be root's."""
        return self.directory / "other-owners"

    def saved(self) -> ImageId | None:
        """Return the newest copy that this host has made."""
        return read_note(self.directory / "saved", ImageId)

    def note(self, image: ImageId) -> None:
        """Remember a copy whose content may be on this host alone."""
        write_note(self.directory / "saved", image)

    def delete(self) -> None:
        """Delete it all. The files go out of use first, so that no remainder is ever saved."""
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self.directory / "partial", ignore_errors=True)
            self.path.rename(self.directory / "partial")
        with contextlib.suppress(FileNotFoundError):
            shutil.rmtree(self.directory)

    def apply(self, images: ImageStore, layer: Node, reader: BlockingReader) -> None:
        """Make a client's change. Each file appears whole, and none before all have arrived."""
        incoming, files = self.directory / "incoming", merge_layer(Tree(), Tree(layer))
        shutil.rmtree(incoming, ignore_errors=True)
        try:
            restore_tree(images.cas, files, incoming, reader.files_in(files))
            self.sync()
            with _opened(incoming) as source, _opened(self.path) as target:
                _move_in(layer, source, target)
        finally:
            shutil.rmtree(incoming, ignore_errors=True)

    def remove(self, path: str, *, is_recursive: bool) -> None:
        """Remove a file or directory. This works on a full disk, where no save does.

        Raises:
            NotFoundError, InvalidError: as ``fs.volumes.without`` does.
        """
        *above, name = removable_names(path)
        try:
            with self._inside(b"/".join(above), os.O_RDONLY | os.O_DIRECTORY) as parent:
                if stat.S_ISDIR(os.lstat(name, dir_fd=parent).st_mode) and not is_recursive:
                    os.rmdir(name, dir_fd=parent)
                else:
                    _remove(parent, name)
                os.fsync(parent)
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG):
                raise NotFoundError(f"volume has no {path!r}", path=path) from None
            if error.errno == errno.ENOTEMPTY and not is_recursive:
                text = f"{path!r} is a directory with files"
                raise InvalidError(text, hint="recursive=True removes it") from None
            raise

    def is_wal_database(self, path: bytes) -> bool:
        """Return whether a file is an SQLite database in WAL mode."""
        try:
            with self._inside(path, O_FILE) as fd:
                header = os.pread(fd, _WAL_AT + len(_WAL_VERSIONS), 0)
        except OSError:
            return False
        return header.startswith(_SQLITE_HEADER) and header[_WAL_AT:] == _WAL_VERSIONS

    @contextlib.contextmanager
    def _inside(self, path: bytes, flags: int) -> Iterator[int]:
        with _opened(self.path) as top:
            fd = syscalls.open_in_root(top, os.fsdecode(b"/" + path), flags)
        try:
            yield fd
        finally:
            os.close(fd)


@contextlib.contextmanager
def _opened(name: Path | bytes, parent: int | None = None) -> Iterator[int]:
    fd = os.open(name, O_DIRECTORY, dir_fd=parent)
    try:
        yield fd
    finally:
        os.close(fd)


def _move_in(layer: Node, source: int, target: int) -> None:
    for name, node in layer.children.items():
        is_there = (status := status_of(target, name)) is not None
        is_directory = status is not None and stat.S_ISDIR(status.st_mode)
        if node.is_dir and is_directory:
            with _opened(name, source) as inner_source, _opened(name, target) as inner_target:
                _move_in(node, inner_source, inner_target)
            continue
        if is_there and (node.is_whiteout or node.is_dir or is_directory):
            _remove(target, name)
        if not node.is_whiteout:
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
    if not layer.implicit:
        os.fchmod(target, stat.S_IMODE(layer.mode))
        os.utime(target, ns=(layer.mtime_ns, layer.mtime_ns))
    os.fsync(target)


def _remove(parent: int, name: bytes) -> None:
    try:
        os.unlink(name, dir_fd=parent)
    except IsADirectoryError:
        shutil.rmtree(os.fsdecode(name), dir_fd=parent)
