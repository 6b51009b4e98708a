"""Makes files in a directory that belongs to a mounted overlay, and that no container can see.

    <layer>/staging/<random>/   one such directory for each daemon
    <layer>/stubs/              the overlay's top lower layer, with a stub for each lazy file

The overlay looks the directory up once under a random name in its upper directory. It is then moved
out of there, and stays usable through its descriptor. Files are made in it behind the overlay's
back, under names that the overlay has never looked up, so no cache of the kernel is outdated.
Every change that a container can see is a rename through the overlay itself.

A file whose content is one blob gets no data. It points to a stub, and the stub to the blob, as a
file of an image does. The kernel follows a redirect to a data layer only from a lower layer.
"""

from __future__ import annotations

import contextlib
import os
import secrets
from pathlib import Path
from typing import Final

from hostd.fs.cas import CAS
from hostd.fs.rootfs import RootFS
from hostd.fs.saving.file_reader import O_DIRECTORY
from hostd.fs.saving.overlay import METACOPY, REDIRECT, STUBS, stubs_of
from hostd.fs.saving.restoring import O_NEW, create, set_attributes
from hostd.fs.tree import Node
from hostd.ids import hex_of

COPIED_BYTES_MAX: Final = 8 << 10
"""A file and its stub take two blocks for their attributes, so a copy of this size is cheaper."""
_ATTACHING: Final = ".hostd-staging-"
_UNFINISHED: Final = b"unfinished"


class Staging:
    """The staging directory of one overlay. Its methods block and raise OSError."""

    def __init__(self, root: RootFS, cas: CAS) -> None:
        """Create the directory, and take over the files that earlier daemons have staged."""
        self._cas = cas
        self._stubs = stubs_of(root.upper) if stubs_of(root.upper).is_dir() else None
        self.top = root.upper.with_name("staging")
        self.top.mkdir(0o700, exist_ok=True)
        name = secrets.token_hex(16)
        own, attached = self.top / name, root.upper / (_ATTACHING + name)
        earlier = [each for each in self.top.iterdir() if each.is_dir()]
        own.mkdir(0o700)
        for each in (file for directory in earlier for file in directory.iterdir()):
            if not each.name.startswith(_UNFINISHED.decode()):
                each.rename(own / each.name)
        with contextlib.ExitStack() as stack:
            self.upper_fd = os.open(own, O_DIRECTORY)
            """The directory on the disk."""
            stack.callback(os.close, self.upper_fd)
            own.rename(attached)
            try:
                self.fd = os.open(root.path / attached.name, O_DIRECTORY)
                """The same directory in the overlay."""
                stack.callback(os.close, self.fd)
            finally:
                attached.rename(own)
            self.close = stack.pop_all().close

    def is_lazy(self, node: Node) -> bool:
        """Return whether a file is staged without its content."""
        if self._stubs is None or node.digest is None or node.pieces:
            return False
        return node.size > COPIED_BYTES_MAX or not self._cas.has(node.digest)

    def add(self, node: Node, name: bytes) -> None:
        """Create a file or an empty directory under a name that was never used."""
        try:
            if self._stubs is not None and node.digest is not None and self.is_lazy(node):
                # The overlay takes two files that point to one stub for the same inode.
                blob = hex_of(node.digest)
                stub = f"{blob}.{name.decode()}"
                self._point(self._stubs / stub, f"/{blob[:2]}/{blob[2:]}", node.size)
                self._point(_UNFINISHED, f"/{STUBS}/{stub}", node.size)
            else:
                create(self._cas, node, self.upper_fd, _UNFINISHED)
            set_attributes(node, self.upper_fd, _UNFINISHED)
            os.rename(_UNFINISHED, name, src_dir_fd=self.upper_fd, dst_dir_fd=self.upper_fd)
        except BaseException:
            with contextlib.suppress(FileNotFoundError):
                (os.rmdir if node.is_dir else os.unlink)(_UNFINISHED, dir_fd=self.upper_fd)
            raise

    def _point(self, path: Path | bytes, target: str, size: int) -> None:
        fd = os.open(path, O_NEW, 0o600, dir_fd=self.upper_fd)
        try:
            os.ftruncate(fd, size)
            os.setxattr(fd, METACOPY, b"")
            os.setxattr(fd, REDIRECT, target.encode())
        finally:
            os.close(fd)


def remove_attached(root: RootFS) -> None:
    """Take a staging directory out of the upper directory, where a killed daemon has left it."""
    for each in root.upper.glob(_ATTACHING + "[0-9a-f]" * 32):
        if root.upper.with_name("staging").is_dir() and each.is_dir() and not each.is_symlink():
            each.rename(root.upper.with_name("staging") / each.name)
