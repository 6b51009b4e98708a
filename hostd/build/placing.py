"""Puts copied files and working directories into a tree, as COPY, ADD and WORKDIR mean it.

Everything is decided on the tree in memory: links in the image are followed inside it, users are
looked up in its own /etc/passwd, and no path of the host takes part. Result is a new tree. As
in BuildKit, the destination keeps its attributes and directories below it get those of the source.

Files keep the modification times of their sources. A file without one, such as a heredoc, gets the
present time, so that ``make`` takes it for new.
"""

from __future__ import annotations

import os
import stat
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import NamedTuple

from hostd.build.compression import Pieces, decompressed
from hostd.build.copying import CopyWork, Entry, Source
from hostd.build.permissions import applied
from hostd.build.steps import DirectoryWork
from hostd.build.unpacking import ListingBudget, unpack_stream
from hostd.errors import InvalidError
from hostd.fs import ImageStore, Node, Tree, directory, merge_layer, place, symlink
from hostd.fs.image import SOURCE_MTIME_NS
from hostd.fs.tree import check_depth, nodes_in
from hostd.ids import Digest
from hostd.memory import PIECE_BYTES

ACCOUNTS_BYTES_MAX = 1 << 20
"""Of /etc/passwd: some ten thousand users."""
_USERS, _GROUPS = b"/etc/passwd", b"/etc/group"
UNPACKED_NAMES_MAX = 100_000
UNPACKED_BYTES_MAX = 64 << 20
"""The daemon itself unpacks the archives of an ADD up to this ``ListingBudget``."""


class LargeArchiveError(Exception):
    """The archives of an ADD are too large to be unpacked in the daemon. Nothing was changed."""


def place_directory(parent: Tree, work: DirectoryWork, images: ImageStore) -> Tree:
    """The tree with a directory that must be there; an existing one stays as it is.

    Raises:
        InvalidError: something else is there, or the user is not known.
    """
    path = parent.resolve(os.fsencode(work.path))
    existing = parent.lookup(path)
    if existing is not None:
        if not existing.is_dir:
            raise InvalidError(f"{work.path} is there and is not a directory")
        return parent
    layer = _Layer(parent, owner_ids(parent, work.owner, images))
    layer.make_directories(path)
    return layer.over(parent)


def place_copies(
    parent: Tree, work: CopyWork, images: ImageStore, digests: Mapping[str, Digest]
) -> Tree:
    """The tree with copied files in it.

    Args:
        digests: for every digest of the client the blob's name in the store.

    Raises:
        InvalidError: a destination is of the wrong kind, the owner is not known, or an archive is
            damaged.
        BlobMissingError, BlobCorruptError: of a file's content.
        LargeArchiveError: the step is one for ``archives/adding.py``.
    """
    copier = Copier(work, owner_ids(parent, work.owner or "", images))
    budget = ListingBudget(UNPACKED_NAMES_MAX, UNPACKED_BYTES_MAX)

    def files_of(source: Source) -> Files:
        if work.unpack and (tree := _unpacked(source, images, digests, budget)) is not None:
            return copier.files_of_archive(tree)
        return copier.files_of(source, images, digests)

    return copier.place(parent, map(files_of, sources_of(work)))


def sources_of(work: CopyWork) -> Iterator[Source]:
    """Yield the sources of a step that is about to be done."""
    for source in work.sources:
        assert isinstance(source, Source), "the sources of a step are bound before it is done"
        yield source


class Files(NamedTuple):
    """The nodes that one source brings, with the owners and modes that they will have."""

    name: str
    is_directory: bool
    directory_mtime_ns: int
    nodes: Iterable[tuple[bytes, Node]]
    """Each has its path below the source. Directories come first, and without their children."""


@dataclass(frozen=True, slots=True)
class Copier:
    """Does one COPY or ADD. Only ``files_of`` needs the store, so the pool can do the rest."""

    work: CopyWork
    owner: tuple[int, int]
    now_ns: int = field(default_factory=time.time_ns)

    def files_of(self, source: Source, images: ImageStore, digests: Mapping[str, Digest]) -> Files:
        """Return the files of a source that is not unpacked."""
        owned: dict[Node, Node] = {}

        def node_of(entry: Entry) -> Node:
            if entry.node is not None:
                return _foreign(entry.node, self.work, self.owner, owned)
            return _node(entry, self.work, self.owner, images, digests, self.now_ns)

        nodes = ((os.fsencode(entry.path), node_of(entry)) for entry in source.entries)
        return Files(source.name, source.is_directory, _directory_time(source), nodes)

    def files_of_archive(self, tree: Tree) -> Files:
        """Return the files of an unpacked archive, whose nodes belong to no other tree."""
        owned: dict[Node, Node] = {}
        is_unchanged = self.work.owner is None and self.work.mode is None

        def node_of(node: Node) -> Node:
            own = node.replace(children={}) if node.is_dir else node
            return own if is_unchanged else _foreign(own, self.work, self.owner, owned)

        nodes = ((path[1:], node_of(node)) for path, node in tree.walk() if path != b"/")
        return Files("", True, tree.root.mtime_ns, nodes)

    def place(self, parent: Tree, sources: Iterable[Files]) -> Tree:
        """Return a tree with the files of all of the step's sources in it."""
        work = self.work
        seen = Tree() if work.is_linked else parent
        layer = _Layer(seen, self.owner)
        destination = seen.resolve(os.fsencode(work.destination))
        into = work.into_directory or _is_directory(seen, destination)
        if len(work.sources) > 1 and any(each.is_directory for each in sources_of(work)):
            into = True
        if len(work.sources) > 1 and not into:
            raise InvalidError(
                f"several files match, and {work.destination} is not a directory",
                hint=f"write {work.destination}/",
            )
        for source in sources:
            layer.directory_mtime_ns = source.directory_mtime_ns
            at = destination
            if into and not source.is_directory:
                at = _join(destination, os.fsencode(source.name))
            if source.is_directory:
                layer.make_directories(at)
            for path, node in source.nodes:
                layer.put(_join(at, path), node)
        return layer.over(parent)


def _directory_time(source: Source) -> int:
    """Return the time of directories that are made for a source: its own, or its newest entry's."""
    if source.mtime_ns is not None:
        return source.mtime_ns
    times = (entry.node.mtime_ns if entry.node else entry.mtime_ns for entry in source.entries)
    return max(filter(None, times), default=SOURCE_MTIME_NS)


def _foreign(node: Node, work: CopyWork, owner: tuple[int, int], owned: dict[Node, Node]) -> Node:
    """A file of another image or an archive: it keeps what the step does not change.

    Always a new node, since one node under two names is a hard link; ``owned`` keeps those that the
    source has.
    """
    known = owned.get(node)
    if known is None:
        uid, gid = (node.uid, node.gid) if work.owner is None else owner
        mode = stat.S_IMODE(node.mode)
        if not stat.S_ISLNK(node.mode):
            mode = applied(work.mode, mode, is_directory=node.is_dir)
        mode |= stat.S_IFMT(node.mode)
        known = owned[node] = node.replace(uid=uid, gid=gid, mode=mode)
    return known


def _node(
    entry: Entry,
    work: CopyWork,
    owner: tuple[int, int],
    images: ImageStore,
    digests: Mapping[str, Digest],
    now_ns: int,
) -> Node:
    uid, gid = owner
    mtime_ns = now_ns if entry.mtime_ns is None else entry.mtime_ns
    if entry.kind == "symlink":
        return symlink(os.fsencode(entry.target), uid=uid, gid=gid, mtime_ns=mtime_ns)
    mode = applied(work.mode, entry.mode, is_directory=entry.kind == "dir")
    if entry.kind == "dir":
        return directory(mode, uid=uid, gid=gid, mtime_ns=mtime_ns)
    digest = _content(entry, images, digests)
    return images.file_node(digest, mode, uid=uid, gid=gid, mtime_ns=mtime_ns)


def _content(entry: Entry, images: ImageStore, digests: Mapping[str, Digest]) -> Digest:
    if entry.data is not None:
        return images.cas.put_bytes(entry.data)
    assert entry.digest is not None, "files without content are refused when a step is planned"
    return digests[entry.digest]


class _Layer:
    """The files that lie over the parent, while they are put there."""

    def __init__(self, parent: Tree, owner: tuple[int, int]) -> None:
        self._parent = parent
        self._root = directory(implicit=True)
        self._resolved: dict[bytes, bytes] = {}
        self._made: set[bytes] = {b"/"}
        self.owner = owner
        self.directory_mtime_ns = SOURCE_MTIME_NS
        """The time of the directories that ``make_directories`` makes."""

    def put(self, path: bytes, node: Node) -> None:
        """Put a node at a path; links on the way are followed, at the end they are replaced."""
        above, _, name = path.rpartition(b"/")
        target = _join(self._resolve(above), name)
        existing = self._parent.lookup(target)
        if node.is_dir and existing is not None and not existing.is_dir:
            target = self._resolve(path)
            existing = self._parent.lookup(target)
        if existing is not None and existing.is_dir != node.is_dir:
            kinds = ("a directory", "a file") if node.is_dir else ("a file", "a directory")
            raise InvalidError(f"cannot copy {kinds[0]} over {kinds[1]}: {os.fsdecode(path)}")
        self.make_directories(target.rpartition(b"/")[0])
        place(self._root, target, node)
        if node.is_dir:
            check_depth(target, node)
            self._made.add(target)

    def make_directories(self, path: bytes) -> None:
        """Make a path of directories, links resolved already; those that are there stay."""
        if not path or path in self._made:
            return
        check_depth(path, directory())
        self.make_directories(path.rpartition(b"/")[0])
        existing = self._parent.lookup(path)
        if existing is not None and not existing.is_dir:
            raise InvalidError(f"{os.fsdecode(path)} is there and is not a directory")
        if existing is None:
            uid, gid = self.owner
            mtime_ns = self.directory_mtime_ns
            place(
                self._root,
                path,
                directory(0o755, implicit=True, uid=uid, gid=gid, mtime_ns=mtime_ns),
            )
        self._made.add(path)

    def over(self, below: Tree) -> Tree:
        """A tree with this layer over it."""
        return merge_layer(below, Tree(self._root))

    def _resolve(self, path: bytes) -> bytes:
        known = self._resolved.get(path)
        if known is None:
            known = self._resolved[path] = self._parent.resolve(path or b"/")
        return known


def _join(above: bytes, below: bytes) -> bytes:
    if not below:
        return above
    return above.rstrip(b"/") + b"/" + below


def _is_directory(tree: Tree, path: bytes) -> bool:
    node = tree.lookup(path)
    return node is not None and node.is_dir


# --- owners ---------------------------------------------------------------------------------------


def account_blobs(tree: Tree) -> list[Digest]:
    """What ``owner_ids`` reads, which must be on this host by then."""
    nodes = (tree.lookup(tree.resolve(path)) for path in (_USERS, _GROUPS))
    return [node.digest for node in nodes if node is not None and node.digest is not None]


def owner_ids(tree: Tree, text: str, images: ImageStore) -> tuple[int, int]:
    """The numbers of ``user[:group]``; empty is root. A number stands for user and group.

    Raises:
        InvalidError: a name that the image does not know.
    """
    user, _, group = text.partition(":")
    uid, gid = _user_ids(tree, user, images) if user else (0, 0)
    if group:
        gid = _group_id(tree, group, images)
    return uid, gid


def _user_ids(tree: Tree, name: str, images: ImageStore) -> tuple[int, int]:
    if _is_id(name):
        return int(name), int(name)
    for record in _accounts(tree, _USERS, images):
        if name == record[0] and len(record) > 3 and record[3].isdigit():
            return int(record[2]), int(record[3])
    raise InvalidError(
        f"user {name!r} is not in /etc/passwd of the image", hint="create it, or use a number"
    )


def _group_id(tree: Tree, name: str, images: ImageStore) -> int:
    for record in _accounts(tree, _GROUPS, images):
        if name == record[0]:
            return int(record[2])
    if _is_id(name):
        return int(name)
    raise InvalidError(
        f"group {name!r} is not in /etc/group of the image", hint="create it, or use a number"
    )


def _is_id(text: str) -> bool:
    return text.isascii() and text.isdigit() and int(text) < 2**32 - 1


def _accounts(tree: Tree, path: bytes, images: ImageStore) -> Iterator[list[str]]:
    node = tree.lookup(tree.resolve(path))
    if node is None or node.size > ACCOUNTS_BYTES_MAX:
        return
    data = images.cas.read(node.digest) if node.digest is not None else node.inline or b""
    for line in data.decode("utf-8", "replace").splitlines():
        record = line.split(":")
        if len(record) > 2 and _is_id(record[2]):
            yield record


# --- archives -------------------------------------------------------------------------------------


@contextmanager
def opened_archive(
    source: Source, images: ImageStore, digests: Mapping[str, Digest]
) -> Iterator[Pieces | None]:
    """Give the bytes of a source that ADD unpacks, or None if it is copied as it is."""
    if source.is_directory or source.is_download or source.entries[0].kind != "file":
        yield None
        return
    digest = _content(source.entries[0], images, digests)
    with os.fdopen(images.cas.open(digest), "rb") as file:
        pieces = Pieces(iter(lambda: file.read(PIECE_BYTES), b""))
        yield pieces if is_archive(pieces.look(PIECE_BYTES)) else None


def _unpacked(
    source: Source, images: ImageStore, digests: Mapping[str, Digest], budget: ListingBudget
) -> Tree | None:
    """Return the tree of a source that is an archive, and take its names from the budget."""
    with opened_archive(source, images, digests) as archive:
        if archive is None:
            return None
        try:
            unpacked = unpack_stream(archive, images.cas, budget=budget)
        except InvalidError as error:
            if error.fields.get("is_too_large"):
                raise LargeArchiveError from None
            raise
    budget.names_max -= sum(len(node.children) for node in nodes_in(unpacked.tree.root))
    return unpacked.tree


def is_archive(head: bytes) -> bool:
    """Whether a file that begins like this is a tar archive, perhaps compressed."""
    try:
        return decompressed(Pieces([head])).look(512)[257:262] == b"ustar"
    except InvalidError:
        return False
