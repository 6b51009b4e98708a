"""An image's index laid out in a tmpfs: for kernels that have data-only layers but no EROFS module.

Such kernels are common: Ubuntu keeps ``erofs.ko`` in ``linux-modules-extra``, which its images for
clouds do not install. There the same tree is made of directories, links, devices and empty files;
a file with a blob gets its size and the two attributes with which overlayfs finds its content
(``trusted.overlay.metacopy`` and ``redirect``), exactly as in the index. What an EROFS mount gives
for 0.02 ms and no memory costs some 15 µs and 1.5 KiB of kernel memory for each entry, once for
each image; everything after that is the same.

The tmpfs is filled before it is attached anywhere: whoever is killed meanwhile leaves nothing, and
a mounted tree is always whole.
"""

from __future__ import annotations

import errno
import os
import secrets
import stat
from pathlib import Path
from typing import Final

from hostd.fs import mounting
from hostd.fs.erofs_format import OVERLAY
from hostd.fs.index import IndexReader
from hostd.fs.tree import Node
from hostd.ids import hex_of
from hostd.linux import kernel

_O_FILE: Final = os.O_CREAT | os.O_EXCL | os.O_WRONLY | os.O_CLOEXEC
_O_DIR: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_METACOPY: Final = OVERLAY + b"metacopy"
_REDIRECT: Final = OVERLAY + b"redirect"


def mount_tree(index: Path, target: Path) -> None:
    """Mount a tmpfs with an index's tree, read-only.

    Raises:
        OSError: the kernel lacks something, or memory.
    """
    reader = IndexReader(index)
    with mounting.detached_tmpfs() as detached:
        top = os.open(".", _O_DIR, dir_fd=detached)
        try:
            _Filler(reader, top).fill()
        finally:
            os.close(top)
        mounting.attach(detached, target)


class _Filler:
    """Makes one tree. Hard links are made in a directory of their own first, which goes at last."""

    def __init__(self, reader: IndexReader, top: int) -> None:
        self._reader = reader
        self._top = top
        self._links = f".links-{secrets.token_hex(16)}"
        self._linked: set[int] = set()

    def fill(self) -> None:
        os.mkdir(self._links, 0o700, dir_fd=self._top)
        links = os.open(self._links, _O_DIR, dir_fd=self._top)
        try:
            self._directory(self._reader.root_nid, self._top, links)
            for nid in self._linked:
                os.unlink(b"%d" % nid, dir_fd=links)
        finally:
            os.close(links)
        os.rmdir(self._links, dir_fd=self._top)
        _finish(self._top, self._reader.node(self._reader.root_nid))

    def _directory(self, nid: int, here: int, links: int) -> None:
        """Everything in a directory; its own attributes come last, since this changes them."""
        reader = self._reader
        for name, child, kind in reader.readdir(nid):
            if kind == stat.S_IFDIR:
                os.mkdir(name, 0o700, dir_fd=here)
                below = os.open(name, _O_DIR, dir_fd=here)
                try:
                    self._directory(child, below, links)
                    _finish(below, reader.node(child))
                finally:
                    os.close(below)
            elif reader.stat(child).nlink == 1:
                _make(name, reader.node(child), here)
            else:
                own = b"%d" % child
                if child not in self._linked:
                    _make(own, reader.node(child), links)
                    self._linked.add(child)
                os.link(own, name, src_dir_fd=links, dst_dir_fd=here, follow_symlinks=False)


def _make(name: bytes, node: Node, here: int) -> None:
    if stat.S_ISREG(node.mode):
        file = os.open(name, _O_FILE, 0o600, dir_fd=here)
        try:
            if node.digest is None:
                os.write(file, node.inline or b"")
            else:
                digits = hex_of(node.digest).encode()
                os.truncate(file, node.size)
                os.setxattr(file, _METACOPY, b"")
                os.setxattr(file, _REDIRECT, b"/%s/%s" % (digits[:2], digits[2:]))
            _finish(file, node)
        finally:
            os.close(file)
        return
    if stat.S_ISLNK(node.mode):
        os.symlink(node.target, name, dir_fd=here)
    else:
        os.mknod(name, node.mode, node.rdev, dir_fd=here)
    os.chown(name, node.uid, node.gid, dir_fd=here, follow_symlinks=False)
    if not stat.S_ISLNK(node.mode):
        os.chmod(name, stat.S_IMODE(node.mode), dir_fd=here)
    # setxattr(2) cannot begin at a descriptor without opening the device.
    path = b"/proc/self/fd/%d/%s" % (here, name)
    for attribute, value in node.xattrs.items():
        os.setxattr(path, attribute, value, follow_symlinks=False)
    os.utime(name, ns=(node.mtime_ns, node.mtime_ns), dir_fd=here, follow_symlinks=False)


def _finish(file: int, node: Node) -> None:
    """Attributes in the order in which none undoes another: chown drops setuid and capabilities."""
    if node.uid or node.gid:
        os.chown(file, node.uid, node.gid)
    os.chmod(file, stat.S_IMODE(node.mode))
    for attribute, value in node.xattrs.items():
        if attribute.startswith(b"user."):
            kernel.TMPFS_USER_XATTRS.refuse_if_hidden(errno.EOPNOTSUPP)
        os.setxattr(file, attribute, value)
    os.utime(file, ns=(node.mtime_ns, node.mtime_ns))
