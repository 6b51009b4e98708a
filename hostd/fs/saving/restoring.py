"""Writes saved files back to a disk, with their owners, times, attributes, hard links and holes."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Final

from hostd.fs.cas import CAS, PIECE_BYTES
from hostd.fs.saving.file_reader import O_DIRECTORY
from hostd.fs.tree import Node, Tree
from hostd.fs.versions.pieces import pieces_of

BLOCK_BYTES: Final = 4096
O_NEW: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
_ZERO_BLOCK: Final = bytes(BLOCK_BYTES)
_ZERO_PIECE: Final = bytes(PIECE_BYTES)
Content = Callable[[Node], Iterable[bytes]]


def restore_tree(cas: CAS, tree: Tree, target: Path, content: Content | None = None) -> None:
    """Create a directory with the files of a tree. Blocks.

    Without ``content``, which gives the bytes of a file, the blobs must be on this host.

    Raises:
        Error, OSError: a blob is missing, or the disk is full.
    """
    first_names: dict[int, bytes] = {}

    def restore(node: Node, parent: int, name: bytes, path: bytes) -> None:
        if (first := first_names.setdefault(id(node), path)) != path:
            os.link(first, name, dst_dir_fd=parent, follow_symlinks=False)
            return
        create(cas, node, parent, name, content)
        if node.is_dir:
            fd = os.open(name, O_DIRECTORY, dir_fd=parent)
            try:
                for inner, child in sorted(node.children.items()):
                    restore(child, fd, inner, path + b"/" + inner)
            finally:
                os.close(fd)
        set_attributes(node, parent, name)

    top = os.open(target.parent, O_DIRECTORY)
    try:
        restore(tree.root, top, os.fsencode(target.name), os.fsencode(target))
    finally:
        os.close(top)


def create(cas: CAS, node: Node, parent: int, name: bytes, content: Content | None = None) -> None:
    """Create a file with its content, or an empty directory, where no container can interfere."""
    if node.is_dir:
        os.mkdir(name, 0o700, dir_fd=parent)
    elif stat.S_ISLNK(node.mode):
        os.symlink(node.target, name, dir_fd=parent)
    elif not stat.S_ISREG(node.mode):
        os.mknod(name, node.mode, node.rdev, dir_fd=parent)
    else:
        with open(os.open(name, O_NEW, 0o600, dir_fd=parent), "wb") as file:
            for data in content(node) if content else content_of(cas, node):
                for part in _split_at_holes(data):
                    if _ZERO_PIECE.startswith(part):
                        file.seek(len(part), os.SEEK_CUR)
                    else:
                        cas.check_data_disk(len(part), so_far=file.tell())
                        file.write(part)
            file.truncate(node.size)


def set_attributes(node: Node, parent: int, name: bytes) -> None:
    """Give a name that ``create`` has made the attributes of its node."""
    # A change of the owner clears setuid bits and capabilities, so it comes first.
    os.chown(name, node.uid, node.gid, dir_fd=parent, follow_symlinks=False)
    if not stat.S_ISLNK(node.mode):
        os.chmod(name, stat.S_IMODE(node.mode), dir_fd=parent)
    for key, value in node.xattrs.items():
        os.setxattr(b"/proc/self/fd/%d/%b" % (parent, name), key, value, follow_symlinks=False)
    os.utime(name, ns=(node.mtime_ns, node.mtime_ns), dir_fd=parent, follow_symlinks=False)


def content_of(cas: CAS, node: Node, start: int = 0) -> Iterator[bytes]:
    """Yield the bytes of a regular file from an offset on. Only those blobs must be here."""
    for piece in pieces_of(node):
        if start < piece.size and piece.digest is None:
            yield piece.data[start:]
        elif start < piece.size and piece.digest is not None:
            with open(cas.open(piece.digest), "rb", buffering=0) as blob:
                blob.seek(start)
                while data := blob.read(min(PIECE_BYTES, piece.size)):
                    yield data
        start = max(start - piece.size, 0)


def _split_at_holes(data: bytes) -> list[bytes]:
    """Return the data whole, or block by block if only some of its blocks can be holes."""
    if data == _ZERO_PIECE or _ZERO_BLOCK not in data:
        return [data]
    return [data[at : at + BLOCK_BYTES] for at in range(0, len(data), BLOCK_BYTES)]
