"""Turn directories into trees: every file becomes a blob or lies inline, attributes are kept.

``ingest_directory`` reads any directory; ``apply_upper`` reads the upper directory of a build step
and gives the parent's tree with the step's changes, so that a step costs what it changed.

The directories are walked as in a first save (``saving/walk.py``). The files are read in a simpler
way, because nothing writes to them any more, and they may be moved into the store.

What an upper directory means (docs.kernel.org/filesystems/overlayfs.html): a character device 0:0
is a whiteout (the kernel hard-links whiteouts to each other: these are no hard links of ours);
``trusted.overlay.opaque=y`` on a directory hides the parent's. A renamed directory and a
metadata-only copy get their content from the lower layers (``saving/overlay.py``). Every other
``trusted.overlay.*`` is the kernel's own note and is dropped.

Dropped as well: ``user.overlay.*``, SELinux labels, attributes that an index cannot hold, and in
directories the character devices 0:0, which no container could see anyway.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Collection, Container, Iterable
from dataclasses import dataclass
from pathlib import Path

from hostd.fs.batch import Batch
from hostd.fs.cas import CAS
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.ownership import restore_owners
from hostd.fs.saving.file_reader import (
    Found,
    OpenDirectory,
    is_whiteout,
    kept_xattrs,
    special_node,
)
from hostd.fs.saving.memory_account import MemoryAccount
from hostd.fs.saving.overlay import METACOPY, LowerLayers, Origin
from hostd.fs.saving.small_files import O_FILE
from hostd.fs.saving.stat_cache import UNKNOWN, Listing
from hostd.fs.saving.updates import GONE
from hostd.fs.saving.walk import Scope, Walk
from hostd.fs.tree import Node, Tree, check_depth, merge_layer
from hostd.ids import Digest

Content = tuple[Digest | None, bytes | None, int]
"""The blob of a file or else its inline bytes, and its size."""


def ingest_directory(path: Path, cas: CAS, *, move: bool = False, sync: bool = True) -> Tree:
    """The tree below a directory; its blobs are stored when this returns.

    Args:
        move: the files become blobs themselves; the directory is of no use afterwards.
        sync: and they are on disk; False leaves that to a later ``CAS.sync``.

    Raises:
        StorageFullError: no space is left.
        ConflictError: a file changed meanwhile.
        InvalidError: directories nest too deep, or there are too many files.
    """
    with Batch(cas, move=move, sync=sync) as batch:
        return Tree(Ingester(path, batch).run())


def apply_upper(
    parent: Tree,
    upper: Path,
    cas: CAS,
    *,
    drop: Collection[bytes] = (),
    replaced: Container[bytes] = (),
    move: bool = True,
    sync: bool = True,
    is_owned: bool = False,
) -> Tree:
    """What a reader of the overlay saw at its end: the parent with the upper directory's changes.

    Args:
        drop: absolute paths that the step's own mounts made (``/etc/resolv.conf``, …); what the
            upper has there is ignored, and so is the trace in the mtime of the directory above.
        replaced: absolute paths at which the caller will put files. Links there are not read.
        move: the upper's files become blobs themselves; it is of no use afterwards.
        sync: new blobs are on disk when this returns; False leaves that to a later ``CAS.sync``.
        is_owned: the root showed all files as an account's, whose ids must not be stored.

    Raises:
        StorageFullError: no space is left.
        ConflictError: a file changed meanwhile: something still runs in the container.
        InvalidError: directories nest too deep, or there are too many files.
    """
    with Batch(cas, move=move, sync=sync) as batch:
        lower = LowerLayers(lambda: [parent])
        ingester = Ingester(upper, batch, lower, drop=drop, replaced=replaced)
        layer = Tree(ingester.run())
    if is_owned:
        restore_owners(layer.root, parent.lookup)
    for path in sorted(ingester.scope.disturbed):
        _calm(layer, path, parent)
    return merge_layer(parent, layer)


class Ingester:
    """Reads all files of one directory into a batch. It is the ``Files`` of its own walk."""

    def __init__(
        self,
        top: Path,
        batch: Batch,
        lower: LowerLayers | None = None,
        *,
        drop: Collection[bytes] = (),
        replaced: Container[bytes] = (),
    ) -> None:
        """``lower`` lies below an upper directory. ``apply_upper`` describes the options."""
        self.batch = batch
        self.lower = lower or LowerLayers(list)
        self.scope = _AllExcept(drop)
        self._top = os.fsencode(top)
        self._is_upper = lower is not None
        self._replaced = replaced
        self._linked: dict[tuple[int, int], Node] = {}

    def run(self) -> Node:
        """Commit the batch, and return the root. That of an upper directory is a layer."""
        walk = _WholeWalk(
            files=self,
            regular=self.regular,
            pooled=None,
            scope=self.scope,
            saved=Tree(Node(mode=stat.S_IFDIR)),
            cache=None,
            is_upper=self._is_upper,
            watch=None,
            count_names=lambda _: None,
            memory=MemoryAccount(),
            device=os.lstat(self._top).st_dev,
        )
        changes = walk.run(self._top, None)
        assert changes is not None, "without a cache, everything is a change"
        self.batch.commit()
        return changes[0]

    def store(self, fd: int, status: os.stat_result, real: bytes, *, has_xattrs: bool) -> Content:
        """Give the content of an open file to the batch."""
        if status.st_size > INLINE_MAX:
            return self.batch.add(fd, status, real, has_xattrs=has_xattrs), None, status.st_size
        return None, os.read(fd, INLINE_MAX + 1), status.st_size

    def read(self, directory: OpenDirectory, name: bytes) -> dict[bytes, Found]:
        """Read a regular file."""
        return {name: Found(self.regular(directory, name), UNKNOWN)}

    def regular(self, directory: OpenDirectory, name: bytes) -> Node:
        """Return the node of a regular file. All of its names get the same one."""
        fd = os.open(name, O_FILE, dir_fd=directory.fd)
        try:
            status = os.fstat(fd)
            if status.st_nlink > 1 and (status.st_dev, status.st_ino) in self._linked:
                return self._linked[status.st_dev, status.st_ino]
            names = os.listxattr(fd)
            xattrs = kept_xattrs(fd, names) if names else {}
            if self._is_upper and METACOPY in names:
                origin = directory.origin.of_entry(name, fd, names)
                data = self.lower.content(origin, status.st_size)
                digest, inline, size = data.digest, data.inline, data.size
            else:
                real = self._top + directory.path + b"/" + name
                digest, inline, size = self.store(fd, status, real, has_xattrs=bool(names))
        finally:
            os.close(fd)
        node = Node(
            mode=status.st_mode,
            uid=status.st_uid,
            gid=status.st_gid,
            mtime_ns=status.st_mtime_ns,
            xattrs=xattrs,
            digest=digest,
            inline=inline,
            size=size,
        )
        if status.st_nlink > 1:
            self._linked[status.st_dev, status.st_ino] = node
        return node

    def special(self, directory: OpenDirectory, name: bytes, status: os.stat_result) -> Found:
        """Read a link, whiteout, device, pipe or socket."""
        if directory.path + b"/" + name in self._replaced:
            return Found(GONE, UNKNOWN)
        if is_whiteout(status):
            return Found(Node(mode=stat.S_IFCHR) if self._is_upper else GONE, UNKNOWN)
        node = special_node(directory.fd, name, status, kept_xattrs)
        node = node.replace(mtime_ns=status.st_mtime_ns)
        if status.st_nlink > 1:
            node = self._linked.setdefault((status.st_dev, status.st_ino), node)
        return Found(node, UNKNOWN)

    def note_changed(self, directory_fd: int) -> None:
        """Do nothing, since the directory need not outlast a power cut."""

    def settled_stamp(self, _status: os.stat_result) -> int:
        """Return no stamp, since nothing is read a second time."""
        return UNKNOWN

    def xattrs(self, file: int | bytes, names: list[str]) -> dict[bytes, bytes]:
        """Return the extended attributes that are kept."""
        return kept_xattrs(file, names)


class _AllExcept(Scope):
    """A whole tree without some paths. It notes the directories in which it has met those."""

    def __init__(self, dropped: Collection[bytes]) -> None:
        super().__init__(dropped=[os.fsdecode(path) for path in dropped])
        self.disturbed: set[bytes] = set()
        self._parents = {path.rpartition(b"/")[0] for path in dropped}

    def select(self, directory: bytes, names: Iterable[bytes]) -> list[bytes]:
        listed = list(names)
        selected = super().select(directory, listed) if directory in self._parents else listed
        if len(selected) < len(listed):
            self.disturbed.add(directory or b"/")
        return selected


@dataclass(kw_only=True)
class _WholeWalk(Walk):
    """Keeps hard links within renamed directories and times before 1970, but no files' stamps."""

    regular: Callable[[OpenDirectory, bytes], Node]

    def _read_together(
        self,
        directory: OpenDirectory,
        kinds: dict[bytes, int],
        _listing: Listing,
        children: dict[bytes, Node],
    ) -> None:
        for name in [name for name, kind in kinds.items() if kind == stat.S_IFREG]:
            children[name] = self.regular(directory, name)
            self.memory.add_node(children[name])
            del kinds[name]

    def _node(
        self,
        directory: OpenDirectory,
        status: os.stat_result,
        children: dict[bytes, Node],
        *,
        is_whole: bool,
    ) -> Node:
        node = super()._node(directory, status, children, is_whole=is_whole)
        return node.replace(mtime_ns=status.st_mtime_ns, children=node.children)

    def _from_lower(
        self, path: bytes, origin: Origin, covered: Collection[bytes] = ()
    ) -> dict[bytes, Node]:
        children = self.files.lower.children(origin, covered)
        check_depth(path, Node(mode=stat.S_IFDIR, children=children))
        return children


def _calm(layer: Tree, path: bytes, parent: Tree) -> None:
    """Give a directory, in which a mount point was made, the mtime it had before."""
    node, before = layer.lookup(path), parent.lookup(path)
    if node is None or before is None or not before.is_dir:
        return
    calm = node.replace(mtime_ns=before.mtime_ns, children=node.children)
    if path == b"/":
        layer.root = calm
        return
    above, _, name = path.rpartition(b"/")
    holder = layer.lookup(above or b"/")
    assert holder is not None
    holder.children[name] = calm
