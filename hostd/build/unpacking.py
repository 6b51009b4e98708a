"""Tar archives into trees: image layers, root file systems, what ADD unpacks.

Nothing is extracted: contents go to the store, names into a tree in memory. So no name, link or
device of an archive can reach a file of this host. What is done with odd ones:

- absolute names count from the root; names with ``..`` are refused;
- a name that leads through a symbolic link of the archive goes where the link leads inside it;
- device nodes are left out: containers get their own /dev, and 0:0 would mean "deleted";
- attributes of overlayfs are left out.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from hostd.build import tar
from hostd.build.compression import Pieces, decompressed
from hostd.errors import InvalidError
from hostd.fs import CAS, Node, Tree, directory, place, whiteout
from hostd.fs.behind import BLOB_BYTES_MAX, WriteBehind
from hostd.fs.erofs_format import INLINE_MAX

SMALL_MAX = BLOB_BYTES_MAX
"""Up to this size a file is read whole."""
NAME_BYTES_MAX = 255
DEPTH_MAX = 255
MEMBERS_MAX = 10_000_000
"""1.3 KiB of memory each; the largest images seen have 500,000."""
_WHITEOUT = b".wh."
_OPAQUE = b".wh..wh..opq"
_NO_NAMES = (b"", b".", b"..")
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
    has_end: bool
    """As ``tar.Reader`` has it."""


def unpack(pieces: Iterable[bytes], cas: CAS, *, is_layer: bool = False) -> Unpacked:
    """Read an archive that comes in pieces; see ``unpack_stream``."""
    return unpack_stream(Pieces(pieces), cas, is_layer=is_layer)


def unpack_stream(source: Pieces, cas: CAS, *, is_layer: bool = False) -> Unpacked:
    """Read an archive, plain or compressed. Blobs are on disk after the next ``CAS.sync``.

    Args:
        is_layer: names that begin with ``.wh.`` say what is gone (OCI image layers).

    Raises:
        InvalidError: it is no archive, is damaged or cut off, or cannot be meant.
        StorageFullError: no space is left.
    """
    plain = decompressed(source)
    reader = tar.Reader(plain)
    with WriteBehind(cas) as blobs:
        unpacking = _Unpacking(cas, blobs, is_layer=is_layer)
        for member in reader:
            unpacking.add(member, reader)
    # What follows the end marks belongs to the stream, and to its digest.
    for rest in (plain, source):
        while rest.read(SMALL_MAX):
            pass
    return unpacking.result(has_end=reader.has_end)


class _Unpacking:
    def __init__(self, cas: CAS, blobs: WriteBehind, *, is_layer: bool) -> None:
        self._cas = cas
        self._blobs = blobs
        self._is_layer = is_layer
        self._root = directory(implicit=True)
        self._directories: dict[bytes, Node] = {}
        """Of the tree, by path; emptied when one is replaced."""
        self._paths: dict[bytes, bytes] = {b"": b""}
        """Of directories, by how the archive writes them."""
        self._members = self._size_bytes = self._devices = 0

    def result(self, *, has_end: bool) -> Unpacked:
        return Unpacked(
            tree=Tree(self._root),
            members=self._members,
            size_bytes=self._size_bytes,
            devices=self._devices,
            has_end=has_end,
        )

    def add(self, member: tar.Member, reader: tar.Reader) -> None:
        """Put one member into the tree; its data is read."""
        self._members += 1
        if self._members > MEMBERS_MAX:
            raise InvalidError(f"archive has more than {MEMBERS_MAX:,} members")
        above, name = self._split(member.name)
        if self._is_layer and name.startswith(_WHITEOUT):
            self._hide(above, name)
        elif member.kind in (tar.CHARACTER, tar.BLOCK_DEVICE):
            self._devices += 1
        elif member.kind == tar.HARD_LINK:
            self._put(above, name, self._linked(member))
        elif member.kind == tar.FILE:
            self._put(above, name, self._file(member, reader))
        else:
            target = member.target if member.kind == tar.SYMLINK else b""
            mode = 0o777 if target else member.mode
            made = Node(
                mode=_KINDS[member.kind] | mode,
                target=target,
                size=len(target),
                **_attributes(member),
            )
            if member.kind == tar.SYMLINK and (not target or b"\0" in target):
                raise InvalidError(f"archive has a link without a target: {member.name[:80]!r}")
            self._put(above, name, made)

    def _split(self, path: bytes) -> tuple[bytes, bytes]:
        """``_split``, quick for files in a directory that was met before."""
        written, _, name = path.rpartition(b"/")
        above = self._paths.get(written)
        if above is None or name in _NO_NAMES or len(name) > NAME_BYTES_MAX or b"\0" in name:
            above, name = _split(path)
            if path.endswith(b"/" + name):
                self._paths[written] = above
        return above, name

    def _file(self, member: tar.Member, reader: tar.Reader) -> Node:
        size = member.size
        self._size_bytes += size
        attributes = _attributes(member)
        mode = stat.S_IFREG | member.mode
        if size <= INLINE_MAX:
            return Node(mode=mode, inline=reader.data(), size=size, **attributes)
        if size <= SMALL_MAX:
            digest = self._blobs.put(reader.data())
        else:
            with self._cas.writer(sync=False) as writer:
                for piece in reader.pieces(SMALL_MAX):
                    writer.write(piece)
                digest = writer.commit()
        return Node(mode=mode, digest=digest, size=size, **attributes)

    def _linked(self, member: tar.Member) -> Node:
        above, name = _split(member.target)
        node = self._directory(above).children.get(name)
        if node is None or node.is_dir or node.is_whiteout:
            raise InvalidError(
                f"archive links {member.name[:80]!r} to {member.target[:80]!r}, which is no file"
                " that came before"
            )
        return node

    def _hide(self, above: bytes, name: bytes) -> None:
        parent = self._directory(above)
        if name == _OPAQUE:
            if above:
                place(self._root, above, parent.replace(opaque=True))
                self._directories.clear()
            else:
                self._root = parent.replace(opaque=True)
                self._directories.clear()
        elif not name.startswith(_WHITEOUT * 2):
            hidden = name[len(_WHITEOUT) :]
            if hidden in _NO_NAMES:
                raise InvalidError(f"archive hides {hidden!r}, which is no name")
            # It is about the layers below, never about this one.
            parent.children.setdefault(hidden, whiteout())

    def _put(self, above: bytes, name: bytes, node: Node) -> None:
        if not name:
            if node.is_dir:  # The root itself: ``./``.
                self._root = node.replace(children=self._root.children, opaque=self._root.opaque)
                self._directories.clear()
            return
        children = self._directory(above).children
        before = children.get(name)
        if before is not None and (before.is_dir or before.is_whiteout):
            self._directories.clear()
            if node.is_dir and before.is_dir:
                node = node.replace(children=before.children, opaque=before.opaque)
            elif node.is_dir:
                node = node.replace(opaque=True)
        children[name] = node

    def _directory(self, path: bytes) -> Node:
        """The directory at a path, made when absent; links are followed inside the tree."""
        known = self._directories.get(path)
        if known is not None:
            return known
        node = self._root
        for name in path.split(b"/") if path else ():
            child = node.children.get(name)
            if child is not None and stat.S_ISLNK(child.mode):
                resolved = Tree(self._root).resolve(path)[1:]
                if resolved == path:
                    raise InvalidError(f"archive leads through {name[:80]!r}, a link to itself")
                return self._directory(resolved)
            if child is None or child.is_whiteout:
                child = node.children[name] = directory(implicit=True, opaque=child is not None)
            if not child.is_dir:
                raise InvalidError(f"archive has files below {name[:80]!r}, which is a file")
            node = child
        self._directories[path] = node
        return node


def _split(name: bytes) -> tuple[bytes, bytes]:
    """Directory and name, without slashes at the ends and without ``.``."""
    names = [part for part in name.split(b"/") if part not in (b"", b".")]
    if b".." in names:
        raise InvalidError(f"archive names {name[:80]!r}: a path with .. in it")
    if len(names) > DEPTH_MAX or any(len(part) > NAME_BYTES_MAX for part in names) or b"\0" in name:
        raise InvalidError(f"archive names {name[:80]!r}, which is no path of an image")
    return (b"/".join(names[:-1]), names[-1]) if names else (b"", b"")


def _attributes(member: tar.Member) -> dict[str, Any]:
    if not (0 <= member.uid < 2**32 - 1 and 0 <= member.gid < 2**32 - 1):
        raise InvalidError(f"{member.name[:80]!r} has owner {member.uid}:{member.gid}")
    xattrs = member.xattrs and {
        name: value
        for name, value in member.xattrs.items()
        if name.startswith(_KEPT_XATTRS) and not name.startswith(_OVERLAY_XATTRS)
    }
    # The index has no times before 1970, and the kernel's end in 2262.
    mtime_ns = min(max(member.mtime_ns, 0), 2**63 - 1)
    return {"uid": member.uid, "gid": member.gid, "mtime_ns": mtime_ns, "xattrs": xattrs}
