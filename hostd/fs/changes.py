"""What a container has changed in some directories of its root, as a layer for a later container.

The writable layer tells which names changed; all else is read through the mounted root. So the
overlay may use metacopy and redirects, which a root of several images needs to be served by the
kernel. The container may go on writing meanwhile. No link is followed. Files, directories and
links are kept, without extended attributes.

When the container has ended, a ``Linker`` can store the files that lie whole in the writable layer.
"""

from __future__ import annotations

import errno
import os
import stat
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from hostd.errors import InvalidError
from hostd.fs.batch import Batch
from hostd.fs.cas import CAS
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.index import IndexReader
from hostd.fs.ingest import DEPTH_MAX
from hostd.fs.linking import Linker
from hostd.fs.pieces import stored_file
from hostd.fs.shedding import spare_dropped
from hostd.fs.tree import Node, Tree, whiteout
from hostd.fs.volumes import SETTLED_NS

REWRITE_NS: Final = 2_000_000_000
"""A file that has shrunk and was written so shortly ago is taken to be half rewritten."""
_O_FILE: Final = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC
_O_DIR: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
_REPLACED: Final = frozenset(("trusted.overlay.opaque", "trusted.overlay.redirect"))
_METACOPY: Final = "trusted.overlay.metacopy"
_GONE: Final = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ESTALE)

_Key = tuple[int, int, int, int, int]
_Below = Sequence[tuple[IndexReader, int]]
"""One directory in each of the images that have it."""


class ChangeReader:
    """Reads the changes of one root, again and again. Blocking; not for several threads at once."""

    def __init__(
        self,
        root: Path,
        upper: Path,
        *,
        kept: Collection[str],
        dropped: Collection[str],
        linker: Linker | None = None,
    ) -> None:
        """``kept`` are the directories, ``dropped`` mount points; absolute and without links.

        With a ``linker``, the last reading leaves the root read-only.
        """
        self._linker, self._is_linking = linker, False
        self._root, self._upper = root, upper
        self._kept = {os.fsencode(path).rstrip(b"/") for path in kept}
        self._dropped = set(map(os.fsencode, dropped))
        self._known: dict[_Key, Node] = {}
        self._seen: dict[_Key, Node] = {}
        self._last: Node | None = None
        self._stored = Tree()
        """As ``_last``, also for the last reading."""
        self._trusted = Tree()
        self._now_ns = 0

    def trust(self, earlier: Tree) -> None:
        """Do not read the files that have the same size and time as in an earlier stored copy."""
        self._trusted = earlier

    def read(self, cas: CAS, *, now_ns: int, is_last: bool) -> Node:
        """The changes, with whiteouts and opaque directories; their blobs are on disk.

        Args:
            is_last: the container has ended. All is read anew: what a mapped file got last does
                not always show in its times.

        Raises:
            StorageFullError, OSError: they cannot be read or stored.
            InvalidError: directories nest too deep.
        """
        if is_last:
            self._known, self._last = {}, None
        self._seen, self._now_ns, self._cas = {}, now_ns, cas
        linker = self._linker if is_last else None
        if linker is not None:
            self._is_linking = True
            linker.finish()
        with (
            Batch(cas, move=False) if linker is None else linker.reading() as batch,
            _opened(self._root, _O_DIR) as root,
            _opened(self._upper, _O_DIR) as upper,
        ):
            changes = self._directory(batch, root, upper, b"", self._last, is_new=False)
            if linker is None:
                batch.commit()
        changes = spare_dropped(self._upper, changes, self._stored.root)
        self._known = {key: n for key, n in self._seen.items() if key[-1] < now_ns - SETTLED_NS}
        self._last, self._stored = changes, Tree(changes)
        return changes

    def _directory(
        self,
        batch: Batch,
        fd: int,
        upper: int | None,
        path: bytes,
        last: Node | None,
        *,
        is_new: bool,
    ) -> Node:
        """``upper`` is the same directory in the writable layer. A new one is read completely."""
        if path.count(b"/") > DEPTH_MAX:
            raise InvalidError(f"directories nest deeper than {DEPTH_MAX}: {path[:100]!r}…")
        is_new = is_new or upper is None or not _REPLACED.isdisjoint(os.listxattr(upper))
        is_kept = any((path + b"/").startswith(each + b"/") for each in self._kept)
        children: dict[bytes, Node] = {}
        for name in map(os.fsencode, os.listdir(fd if is_new else upper)):
            at = path + b"/" + name
            is_on_way = not is_kept and any((k + b"/").startswith(at + b"/") for k in self._kept)
            if at in self._dropped or not (is_kept or is_on_way):
                continue
            before = last.children.get(name) if last is not None else None
            try:
                node = self._own_file(batch, upper, name, at) if is_kept else None
                node = node or self._entry(batch, fd, upper, at, before, is_new=is_new)
            except OSError as error:
                if error.errno not in _GONE:
                    raise
                node = whiteout()
            if is_kept or node.children:
                children[name] = node
        status = os.fstat(fd)
        return _node(status, children=children, opaque=is_kept and is_new)

    def _own_file(self, batch: Batch, upper: int | None, name: bytes, path: bytes) -> Node | None:
        """Store a file from the writable layer itself, if that can be linked and has its data."""
        if not self._is_linking or self._linker is None or upper is None:
            return None
        try:
            status = os.stat(name, dir_fd=upper, follow_symlinks=False)
        except FileNotFoundError:
            return None
        if not stat.S_ISREG(status.st_mode) or (
            status.st_size <= INLINE_MAX and status.st_nlink > 1
        ):
            return None
        fd = os.open(name, _O_FILE | os.O_NOATIME, dir_fd=upper)
        try:
            if _METACOPY in (xattrs := os.listxattr(fd)):
                return None
            if status.st_size <= INLINE_MAX:
                data = os.read(fd, INLINE_MAX)
                return _node(status, inline=data, size=len(data))
            before = self._stored.lookup(path) if self._stored.root.children else None
            return self._linker.stored(
                _node(status), fd, path, batch, before=before, has_xattrs=bool(xattrs)
            )
        finally:
            os.close(fd)

    def _entry(
        self,
        batch: Batch,
        parent: int,
        upper: int | None,
        path: bytes,
        before: Node | None,
        *,
        is_new: bool,
    ) -> Node:
        name = path.rpartition(b"/")[2]
        status = os.stat(name, dir_fd=parent, follow_symlinks=False)
        if stat.S_ISDIR(status.st_mode):
            with ExitStack() as stack:
                fd = stack.enter_context(_opened(name, _O_DIR, parent))
                own = None
                with suppress(FileNotFoundError):  # It has come with a renamed directory.
                    own = (
                        None if upper is None else stack.enter_context(_opened(name, _O_DIR, upper))
                    )
                return self._directory(batch, fd, own, path, before, is_new=is_new)
        if stat.S_ISLNK(status.st_mode):
            target = os.readlink(name, dir_fd=parent)
            return _node(status, target=target, size=len(target))
        if not stat.S_ISREG(status.st_mode):
            return whiteout()
        key = status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns
        node = self._seen.get(key) or self._known.get(key) or self._file(batch, parent, name, path)
        is_fresh = status.st_ctime_ns > self._now_ns - REWRITE_NS
        if before is not None and before.digest and is_fresh and node.size < before.size:
            return before  # The last whole checkpoint is worth more than half of the next.
        self._seen[key] = node
        return node

    def _file(self, batch: Batch, parent: int, name: bytes, path: bytes) -> Node:
        with _opened(name, _O_FILE, parent) as fd:
            status = os.fstat(fd)
            if not stat.S_ISREG(status.st_mode):
                return whiteout()
            old = self._trusted.lookup(path)
            if (
                old
                and old.digest
                and (old.size, old.mtime_ns) == (status.st_size, status.st_mtime_ns)
            ):
                return _node(status, digest=old.digest, size=old.size)
            data = os.read(fd, INLINE_MAX + 1)
            if len(data) > INLINE_MAX:
                node = stored_file(_node(status), fd, batch, self._cas, self._stored.lookup(path))
                if node.size > INLINE_MAX:
                    return node
                data = data[: node.size]  # It has just shrunk.
            return _node(status, inline=data, size=len(data))


@contextmanager
def _opened(path: bytes | Path, flags: int, parent: int | None = None) -> Iterator[int]:
    fd = os.open(path, flags, dir_fd=parent)
    try:
        yield fd
    finally:
        os.close(fd)


def _node(status: os.stat_result, **content: Any) -> Node:
    mtime_ns = min(max(status.st_mtime_ns, 0), 2**63 - 1)
    return Node(
        mode=status.st_mode, uid=status.st_uid, gid=status.st_gid, mtime_ns=mtime_ns, **content
    )


def stacked(changes: Node, earlier: Node | None, images: Sequence[IndexReader]) -> Node:
    """One layer that does to these images what an earlier layer and then the changes did.

    It can be stored and mounted: it has whiteouts, and no opaque directories.
    """
    return _stacked(changes, earlier, [(image, image.root_nid) for image in images])


def _stacked(changes: Node, earlier: Node | None, below: _Below) -> Node:
    children = dict(earlier.children) if earlier is not None else {}
    if changes.opaque:
        children = {name: whiteout() for image, nid in below for name, *_ in image.readdir(nid)}
    for name, node in changes.children.items():
        found = [(image, at) for image, nid in below if (at := image.lookup(nid, name)) is not None]
        if node.is_dir:
            inside = [(image, nid) for image, nid in found if stat.S_ISDIR(image.stat(nid).mode)]
            children[name] = _stacked(node, children.get(name), inside)
        elif found or not node.is_whiteout:
            children[name] = node
        else:
            children.pop(name, None)
    return changes.replace(children=children, opaque=False)
