"""Tar archives into trees: image layers, root file systems, what ADD unpacks.

Nothing is extracted: contents go to the store, names into a tree or a listing. So no name, link or
device of an archive can reach a file of this host. What is done with odd ones:

- absolute names count from the root; names with ``..`` are refused;
- a name that leads through a symbolic link of the archive goes where the link leads inside it;
- device nodes are left out: containers get their own /dev, and 0:0 would mean "deleted";
- attributes of overlayfs are left out.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

from hostd.build import tar
from hostd.build.compression import Growth, Pieces, decompressed
from hostd.errors import InvalidError
from hostd.fs import CAS, Node, Tree
from hostd.fs.behind import BLOB_BYTES_MAX, WriteBehind
from hostd.fs.erofs_format import INLINE_MAX, NAME_MAX
from hostd.fs.tree import too_deep
from hostd.fs.unpacked.entries import NO_NAMES, WHITEOUT, Entry, too_many_names, tree_of
from hostd.shared.file_names import quoted
from hostd.shared.limits import IMAGE_LISTING_BYTES_MAX, IMAGE_NAMES_MAX, TREE_DEPTH_MAX

SMALL_MAX = BLOB_BYTES_MAX
"""Up to this size a file is read whole."""
_KEPT_XATTRS = (b"user.", b"security.", b"system.posix_acl_", b"trusted.")
_OVERLAY_XATTRS = (b"trusted.overlay.", b"user.overlay.")
_KINDS = {tar.SYMLINK: stat.S_IFLNK, tar.FIFO: stat.S_IFIFO, tar.DIRECTORY: stat.S_IFDIR}


@dataclass(frozen=True, slots=True, kw_only=True)
class Unpacked:
    """What an archive held."""

    tree: Tree
    """With the marks of a layer (``hostd/fs/tree.py``), if it was one."""
    members: int
    size_bytes: int
    """Of its files."""
    devices: int
    """Device nodes that were left out."""


@dataclass
class ListingBudget:
    """The limits of the entries of one archive. Several layers of a request share the bytes."""

    names_max: int = IMAGE_NAMES_MAX
    bytes_max: int = IMAGE_LISTING_BYTES_MAX
    spent_bytes: int = 0

    def spend(self, member: tar.Member) -> None:
        """Count what an index would hold of a member. Raises InvalidError beyond the limit."""
        size = len(member.name) + len(member.target)
        if member.kind == tar.FILE and member.size <= INLINE_MAX:
            size += member.size
        for name, value in member.xattrs.items():
            size += len(name) + len(value)
        self.spent_bytes += size
        if self.spent_bytes > self.bytes_max:
            raise InvalidError(
                f"archive has more than {self.bytes_max >> 20} MiB of paths, links, extended"
                f" attributes and files of up to {INLINE_MAX:,} bytes",
                is_too_large=True,
            )


def unpack(pieces: Iterable[bytes], cas: CAS, *, is_layer: bool = False) -> Unpacked:
    """Read an archive that comes in pieces; see ``unpack_stream``."""
    return unpack_stream(Pieces(pieces), cas, is_layer=is_layer)


def unpack_stream(
    source: Pieces, cas: CAS, *, is_layer: bool = False, budget: ListingBudget | None = None
) -> Unpacked:
    """Read an archive, plain or compressed. Blobs are on disk after the next ``CAS.sync``.

    The tree is built in this process, whereas ``archives/assembler.py`` leaves it to the pool.

    Args:
        is_layer: names that begin with ``.wh.`` say what is gone (OCI image layers).
        budget: lower limits than an import's. Errors beyond them have the field ``is_too_large``.

    Raises:
        InvalidError: it is no archive, is damaged or cut off, too large, or cannot be meant.
        StorageFullError: no space is left.
    """
    budget = budget or ListingBudget()
    archive = ArchiveReader(source, budget, is_layer=is_layer)
    with archive.entries(cas) as entries:
        tree = tree_of(entries, budget.names_max)
    return Unpacked(
        tree=tree, members=archive.members, size_bytes=archive.size_bytes, devices=archive.devices
    )


class ArchiveReader:
    """Reads one archive in a fixed amount of memory, and stores the content of its files."""

    def __init__(
        self, source: Pieces, budget: ListingBudget, *, is_layer: bool, growth: Growth | None = None
    ) -> None:
        self.members = self.size_bytes = self.devices = 0
        self._source = source
        self._budget = budget
        self._is_layer = is_layer
        self._growth = growth
        self._plain = decompressed(source, growth)
        self._reader = tar.Reader(self._plain)
        self._latest = b"", b""
        """The directory of the member before, as the archive writes it and as ``_split`` does."""

    @property
    def has_end(self) -> bool:
        """Whether the members were followed by the block of zeros that ends an archive."""
        return self._reader.has_end

    @contextmanager
    def entries(self, cas: CAS) -> Iterator[Iterator[Entry]]:
        """Give the entries. Their blobs are in their places when the block has ended."""
        with WriteBehind(cas) as blobs:
            yield filter(None, (self._entry(member, cas, blobs) for member in self._reader))
        if self._growth is not None and self._is_layer:  # Each layer may have many holes.
            self._growth.add(self._reader.hole_bytes)
        # What follows the end marks belongs to the stream, and to its digest.
        for rest in (self._plain, self._source):
            while rest.read(SMALL_MAX):
                pass

    def _entry(self, member: tar.Member, cas: CAS, blobs: WriteBehind) -> Entry | None:
        self.members += 1
        if self.members > self._budget.names_max + 1:  # The root is a member, but has no name.
            raise too_many_names(self._budget.names_max)
        self._budget.spend(member)
        above, name = self._split(member.name)
        if self._is_layer and name.startswith(WHITEOUT):
            return Entry(above, name)
        if member.kind in (tar.CHARACTER, tar.BLOCK_DEVICE):
            self.devices += 1
            return None
        if member.kind == tar.HARD_LINK:
            return Entry(above, name, link=_split(member.target))
        if member.kind == tar.FILE:
            return Entry(above, name, self._file(member, cas, blobs))
        target = member.target if member.kind == tar.SYMLINK else b""
        if member.kind == tar.SYMLINK and (not target or b"\0" in target):
            raise InvalidError(f"archive has a link without a target: {quoted(member.name)}")
        mode = _KINDS[member.kind] | (0o777 if target else member.mode)
        node = Node(mode=mode, target=target, size=len(target), **_attributes(member))
        return Entry(above, name, node)

    def _split(self, path: bytes) -> tuple[bytes, bytes]:
        """``_split``, quick for a file that lies beside the member before."""
        written, _, name = path.rpartition(b"/")
        latest, above = self._latest
        if written != latest or name in NO_NAMES or len(name) > NAME_MAX or b"\0" in name:
            above, name = _split(path)
            if path.endswith(b"/" + name):
                self._latest = written, above
        return above, name

    def _file(self, member: tar.Member, cas: CAS, blobs: WriteBehind) -> Node:
        size = member.size
        self.size_bytes += size
        attributes = _attributes(member)
        mode = stat.S_IFREG | member.mode
        if size <= INLINE_MAX:
            return Node(mode=mode, inline=self._reader.data(), size=size, **attributes)
        if size <= SMALL_MAX:
            digest = blobs.put(self._reader.data())
        else:
            with cas.writer(sync=False) as writer:
                for piece in self._reader.pieces(SMALL_MAX):
                    writer.write(piece)
                digest = writer.commit()
        return Node(mode=mode, digest=digest, size=size, **attributes)


def _split(name: bytes) -> tuple[bytes, bytes]:
    """Directory and name, without slashes at the ends and without ``.``."""
    names = [part for part in name.split(b"/") if part not in (b"", b".")]
    if b".." in names:
        raise InvalidError(f"archive names {quoted(name)}: a path with .. in it")
    if len(names) > TREE_DEPTH_MAX + 1:
        raise too_deep(name)
    if any(len(part) > NAME_MAX for part in names) or b"\0" in name:
        raise InvalidError(f"archive names {quoted(name)}, which is no path of an image")
    return (b"/".join(names[:-1]), names[-1]) if names else (b"", b"")


def _attributes(member: tar.Member) -> dict[str, Any]:
    if not (0 <= member.uid < 2**32 - 1 and 0 <= member.gid < 2**32 - 1):
        raise InvalidError(f"{quoted(member.name)} has owner {member.uid}:{member.gid}")
    xattrs = member.xattrs and {
        name: value
        for name, value in member.xattrs.items()
        if name.startswith(_KEPT_XATTRS) and not name.startswith(_OVERLAY_XATTRS)
    }
    # The index has no times before 1970, and the kernel's end in 2262.
    mtime_ns = min(max(member.mtime_ns, 0), 2**63 - 1)
    return {"uid": member.uid, "gid": member.gid, "mtime_ns": mtime_ns, "xattrs": xattrs}
