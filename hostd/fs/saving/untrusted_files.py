"""The pool's tasks that list and copy a directory which somebody else can write to meanwhile.

They run as root. So they go from directory to directory by descriptor, follow no link, and open
nothing but regular files. A file is read once, and its hash is that of the bytes that were written
to its copy, whatever happens to the original.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from itertools import groupby
from typing import Final, NamedTuple

from blake3 import blake3

from hostd.errors import InvalidError
from hostd.fs.chunks import BIG_BLOB_MIN, CHUNK_BYTES
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.saving.small_files import remove_copy
from hostd.fs.writer import BLOB_MODE, write_sparse

_O_DIRECTORY: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


class Limits(NamedTuple):
    """What a listed directory may hold at most."""

    entries: int
    size_bytes: int
    depth: int


class Listed(NamedTuple):
    """A regular file, by its directory's path below the listed one."""

    folder: tuple[bytes, ...]
    name: bytes
    size_bytes: int


class Copied(NamedTuple):
    """What was read of a file."""

    is_executable: bool
    hexdigest: str
    inline: bytes | None
    """The content of a file that fits into an index. Any other file has a copy."""
    copy: os.stat_result | None = None
    chunk_hashes: bytes = b""
    """Only a big blob has these."""


def list_files(
    top: Sequence[bytes], skipped: tuple[bytes, ...], limits: Limits, root: int
) -> list[Listed]:
    """Return the files in a directory below ``root``. Those of one folder follow each other.

    Args:
        skipped: the names directly in the directory that end so are left out.

    Raises:
        InvalidError: it holds too much, or something that is neither a file nor a directory.
        OSError: it was changed meanwhile, or a link lies on the way to it.
    """
    files = []
    entries = size_bytes = 0
    folders: list[tuple[bytes, ...]] = [()]
    while folders:
        folder = folders.pop()
        with _opened(root, (*top, *folder)) as fd, os.scandir(fd) as found:
            for entry in found:
                name = os.fsencode(entry.name)
                if not folder and name.endswith(skipped):
                    continue
                entries += 1
                status = entry.stat(follow_symlinks=False)
                if stat.S_ISDIR(status.st_mode):
                    folders.append((*folder, name))
                elif stat.S_ISREG(status.st_mode):
                    files.append(Listed(folder, name, status.st_size))
                    size_bytes += status.st_size
                else:
                    raise InvalidError(f"{_shown(folder, name)} is not a regular file")
                if entries > limits.entries or size_bytes > limits.size_bytes:
                    raise InvalidError(
                        f"it has over {limits.entries} files or {limits.size_bytes >> 30} GiB"
                    )
                if len(folder) >= limits.depth:
                    raise InvalidError(f"its directories nest deeper than {limits.depth}")
    return files


def copy_files(
    top: Sequence[bytes], files: Sequence[Listed], copy_paths: Sequence[str], root: int
) -> list[Copied]:
    """Hash listed files, and copy each that does not fit into an index to its path.

    Raises:
        InvalidError, OSError: a file is not what was listed. The caller removes the copies.
    """
    copied = []
    pairs = zip(files, copy_paths, strict=True)
    for folder, group in groupby(pairs, lambda pair: pair[0].folder):
        with _opened(root, (*top, *folder)) as directory:
            for file, copy_path in group:
                with _opened_file(directory, file) as (source, mode):
                    copied.append(_copy(file, source, bool(mode & 0o111), copy_path))
    return copied


@contextmanager
def _opened(root: int, names: Sequence[bytes]) -> Iterator[int]:
    """Yield a descriptor of the directory to which these names lead without a link."""
    fd = os.open(".", _O_DIRECTORY, dir_fd=root)
    try:
        for name in names:
            if name in (b"", b".", b"..") or b"/" in name or b"\0" in name:
                raise InvalidError(f"{os.fsdecode(name)!r:.80} cannot be the name of a directory")
            above = fd
            fd = os.open(name, _O_DIRECTORY, dir_fd=above)
            os.close(above)
        yield fd
    finally:
        os.close(fd)


@contextmanager
def _opened_file(directory: int, file: Listed) -> Iterator[tuple[int, int]]:
    """Yield a descriptor of a regular file, and its mode."""
    # Opening a device would already run its driver, so the kind is checked through O_PATH first.
    handle = os.open(file.name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=directory)
    try:
        status = os.fstat(handle)
        if not stat.S_ISREG(status.st_mode) or status.st_size != file.size_bytes:
            raise _changed(file)
        # Without O_NONBLOCK, the owner's lease on the file could hold this process up.
        fd = os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    finally:
        os.close(handle)
    try:
        yield fd, status.st_mode
    finally:
        os.close(fd)


def _copy(file: Listed, source: int, is_executable: bool, copy_path: str) -> Copied:
    if file.size_bytes <= INLINE_MAX:
        data = b"".join(_chunks(file, source))
        return Copied(is_executable, blake3(data).hexdigest(), data)
    hasher = blake3()
    chunk_hashes = []
    copy = _created(copy_path)
    try:
        for chunk in _chunks(file, source):
            hasher.update(chunk)
            if file.size_bytes >= BIG_BLOB_MIN:
                chunk_hashes.append(blake3(chunk).digest())
            write_sparse(copy, chunk)
        status = os.fstat(copy)
    finally:
        os.close(copy)
    return Copied(is_executable, hasher.hexdigest(), None, status, b"".join(chunk_hashes))


def _created(path: str) -> int:
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    try:
        return os.open(path, flags, BLOB_MODE)
    except FileExistsError:  # A killed process has left it.
        remove_copy(path)
        return os.open(path, flags, BLOB_MODE)


def _chunks(file: Listed, source: int) -> Iterator[bytes]:
    """Yield as many bytes as were listed, so that a file that grows cannot fill the disk."""
    for offset in range(0, file.size_bytes, CHUNK_BYTES):
        length = min(CHUNK_BYTES, file.size_bytes - offset)
        chunk = os.pread(source, length, offset)
        if len(chunk) != length:
            raise _changed(file)
        yield chunk


def _changed(file: Listed) -> InvalidError:
    return InvalidError(f"{_shown(file.folder, file.name)} changed while it was being stored")


def _shown(folder: Sequence[bytes], name: bytes) -> str:
    return f"{os.fsdecode(b'/'.join((*folder, name)))!r:.200}"
