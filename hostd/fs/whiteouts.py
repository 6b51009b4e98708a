"""The store as ordinary lower layers of an overlay: for kernels without data-only layers.

    lowerdir=<whiteouts>:<index>…:objects:fault:late:data

The store's 256 directories would show in the root, so a layer on top has a whiteout for each. A
redirect is looked up from the layer below its own, and so passes them. The kernel follows it at
each ``stat`` and not at the first read, so this is for images whose content is all here; the layers
of hostd-fs are there for a blob that is lost later.
"""

from __future__ import annotations

import os
import stat
from pathlib import Path

from hostd.fs import mounting
from hostd.fs.index import IndexReader

NAME = "whiteouts"
"""Of the layer's mount point, among those of the images."""
_HIDDEN = frozenset(b"%02x" % pair for pair in range(256))


def mount_whiteouts(target: Path) -> None:
    """Mount the layer that hides the store's directories.

    Raises:
        OSError: the kernel refuses.
    """
    target.mkdir(0o700, exist_ok=True)
    with mounting.detached_tmpfs() as detached:
        for name in _HIDDEN:
            os.mknod(name, stat.S_IFCHR, 0, dir_fd=detached)
        mounting.attach(detached, target)


def would_hide(reader: IndexReader) -> bool:
    """Whether an image has one of those names in its root itself, such as ``/db``."""
    return any(reader.lookup(reader.root_nid, name) is not None for name in _HIDDEN)
