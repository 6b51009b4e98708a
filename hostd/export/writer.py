"""Writes folders below one destination, which only its owner can enter.

Every name is created exclusively, and only directories that were just made are entered. So neither
a stored link nor a stored name can lead out of the destination.
"""

from __future__ import annotations

import errno
import os
import stat
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final

from hostd.backup.repository import PARALLEL, PIECE_BYTES
from hostd.errors import BlobError, ConflictError, InvalidError
from hostd.export.folders import Folder
from hostd.export.sources import Sources
from hostd.fs import Node
from hostd.fs.versions.pieces import pieces_of

BATCH_FILES: Final = 64
"""A thread takes so many small files at once."""
_OF_ONE_NAME: Final = (
    errno.EEXIST,
    errno.EFBIG,
    errno.EILSEQ,
    errno.EINVAL,
    errno.ENAMETOOLONG,
    errno.EOPNOTSUPP,
    errno.EPERM,
)
"""With these errors a file system refuses one file. Any other error ends the export."""
_Files = list[tuple[bytes, Node]]


@contextmanager
def open_destination(path: Path, sources: Sources) -> Iterator[int]:
    """Yield the descriptor of a new or empty directory. A new one is removed if it stays empty."""
    for source in sources.directories:
        if path.resolve().is_relative_to(source.resolve()):
            raise InvalidError(f"{path} lies in the source {source}", hint="choose another --to")
    is_new = not os.path.lexists(path)
    if is_new:
        path.mkdir(0o700, parents=True)
    top = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        hint = f"name a new directory, such as {path / 'export'}"
        if os.listdir(top):
            raise ConflictError(f"{path} is not empty, and an export replaces nothing", hint=hint)
        if not is_new and os.fstat(top).st_uid != os.geteuid():
            raise ConflictError(f"{path} is another user's, who could read all files", hint=hint)
        with suppress(PermissionError):  # The caller warns of a file system without modes.
            os.fchmod(top, 0o700)
        yield top
    finally:
        os.close(top)
        if is_new:
            with suppress(OSError):
                path.rmdir()


class Writer:
    """Writes one folder at a time."""

    def __init__(self, top: int, sources: Sources, progress: Callable[[Writer], None]) -> None:
        self.files = 0
        self.size_bytes = 0
        self._top = top
        self._sources = sources
        self._progress = progress
        self._threads = ThreadPoolExecutor(PARALLEL, "hostd-export")
        self._pending: deque[Future[list[int]]] = deque()

    def close(self) -> None:
        """End the threads. They remove the files that they have not finished."""
        self._sources.stopping.set()
        self._threads.shutdown(cancel_futures=True)

    def write(self, path: str, folder: Folder) -> None:
        """Write a folder at a new path, and add the files that fail to what it lacks."""
        is_made = False
        with _noting(folder, b"all files"):
            for parent in reversed(Path(path).parents[:-1]):
                with suppress(FileExistsError):  # These levels hold no stored names.
                    os.mkdir(parent, 0o700, dir_fd=self._top)
            os.mkdir(path, 0o700, dir_fd=self._top)
            is_made = True
        if not is_made:
            return
        base = os.fsencode(path) + b"/"
        directories: _Files = []
        for batch in _batches(self._walk(base, folder, directories)):
            self._wait(2 * PARALLEL)
            self._pending.append(self._threads.submit(self._write_files, base, folder, batch))
        self._wait(0)
        for inner, node in reversed(directories):  # Their files have changed their times.
            self._set_attributes(base + inner, node)

    def _wait(self, pending_max: int) -> None:
        while len(self._pending) > pending_max:
            sizes = self._pending.popleft().result()
            self.files += len(sizes)
            self.size_bytes += sum(sizes)
            self._progress(self)

    def _walk(self, base: bytes, folder: Folder, made: _Files) -> Iterator[tuple[bytes, Node]]:
        """Make the directories and links, and yield the regular files."""
        unvisited = [(b"", folder.root)]
        while unvisited:
            above, parent = unvisited.pop()
            for name, node in parent.children.items():
                path = above + name
                if name in (b"", b".", b"..") or b"/" in name or b"\0" in name + node.target:
                    folder.lacks.append(f"{os.fsdecode(path)}: no file can have this name")
                elif stat.S_ISREG(node.mode):
                    yield path, node
                elif node.is_dir:
                    with _noting(folder, path):
                        os.mkdir(base + path, 0o700, dir_fd=self._top)
                        unvisited.append((path + b"/", node))
                        made.append((path, node))
                elif stat.S_ISLNK(node.mode):
                    with _noting(folder, path):
                        os.symlink(node.target, base + path, dir_fd=self._top)
                        self._set_attributes(base + path, node)
                elif not node.is_whiteout:
                    folder.notes.append(f"{os.fsdecode(path)} is a special file, and is left out")

    def _write_files(self, base: bytes, folder: Folder, batch: _Files) -> list[int]:
        sizes = []
        for path, node in batch:
            with _noting(folder, path):
                sizes.append(self._write_file(base + path, node, folder))
        return sizes

    def _write_file(self, path: bytes, node: Node, folder: Folder) -> int:
        file = open(path, "xb", opener=partial(os.open, mode=0o600, dir_fd=self._top))  # noqa: SIM115
        try:
            with file:
                if node in folder.generated:
                    folder.generated[node](file)
                for piece in pieces_of(node):
                    if piece.digest is None:
                        file.write(piece.data)
                    else:
                        self._sources.copy(piece.digest, piece.size, file)
                size = file.tell()
        except BaseException:
            os.unlink(path, dir_fd=self._top)
            raise
        self._set_attributes(path, node)
        return size

    def _set_attributes(self, path: bytes, node: Node) -> None:
        """Leave out setuid and setgid, because the files belong to whoever exports, often root."""
        with suppress(PermissionError):  # The file system has no modes.
            if node.mtime_ns:
                times = node.mtime_ns, node.mtime_ns
                os.utime(path, ns=times, dir_fd=self._top, follow_symlinks=False)
            if not stat.S_ISLNK(node.mode):
                mode = node.mode & 0o777 | (0o700 if node.is_dir else 0)
                os.chmod(path, mode, dir_fd=self._top)


def _batches(files: Iterator[tuple[bytes, Node]]) -> Iterator[_Files]:
    batch: _Files = []
    size = 0
    for path, node in files:
        batch.append((path, node))
        size += node.size
        if len(batch) >= BATCH_FILES or size >= PIECE_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


@contextmanager
def _noting(folder: Folder, path: bytes) -> Iterator[None]:
    """Record a failure that concerns only one path, so that the rest is still written."""
    try:
        yield
    except BlobError as error:
        folder.lacks.append(f"{os.fsdecode(path)}: {error}")
    except OSError as error:
        if error.errno not in _OF_ONE_NAME:
            raise
        folder.lacks.append(f"{os.fsdecode(path)}: it cannot be written: {error.strerror}")
