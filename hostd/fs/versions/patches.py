"""Patches: layers that are stored as they are, so that an image can be a plain one plus changes.

A patch has whiteouts and opaque directories, and no implicit ones; a directory that is new is
opaque. It is a list of rows in MessagePack, in a blob or, when it is short, in the manifest.
"""

from __future__ import annotations

import stat
import threading
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from hostd.errors import BlobCorruptError
from hostd.fs.cas import CAS
from hostd.fs.chunks import BIG_BLOB_MIN, ChunkList, ChunkStore
from hostd.fs.tree import Node, Piece
from hostd.idle.caches import ExpiringCache
from hostd.ids import Digest, is_digest

INLINE_BYTES_MAX: Final = 2_400
"""With it a manifest still fits one block of a disk."""
CACHED_BYTES_MAX: Final = 16 << 20
"""Of patches that are kept as nodes, which take five times as much; the last one stays anyway."""
_Count = Annotated[int, msgspec.Meta(ge=0)]
_Name = Annotated[str, msgspec.Meta(pattern=r"^blake3:[0-9a-f]{64}\Z")]


class Patch(msgspec.Struct, frozen=True, array_like=True):
    """How a manifest names one."""

    digest: _Name | None
    data: bytes
    """The rows, unless they are a blob."""
    size: _Count
    pieced_bytes: _Count
    """Sum of the sizes of its files that have pieces."""


class Patches(msgspec.Struct, frozen=True):
    """What makes an image a patched one."""

    base: _Name
    """The blob with the manifest of the plain image below."""
    parts: tuple[Patch, ...]
    """Oldest first."""


class _Row(msgspec.Struct, array_like=True, gc=False):
    parent: _Count
    """Number of an earlier row; the first row is the root."""
    name: bytes
    mode: _Count
    uid: _Count
    gid: _Count
    mtime_ns: int
    xattrs: dict[bytes, bytes]
    rdev: _Count
    target: bytes
    digest: _Name | None
    inline: bytes | None
    size: _Count
    opaque: bool
    pieces: tuple[Piece, ...]
    chunks: bytes
    """As in ``BigFile``."""


_decode = msgspec.msgpack.Decoder(list[_Row]).decode


class PatchStore:
    """Writes and reads the patches of a host. Synchronous and thread-safe."""

    def __init__(self, cas: CAS, chunks: ChunkStore) -> None:
        self._cas = cas
        self._chunks = chunks
        self._lock = threading.Lock()
        self._layers = ExpiringCache[str, tuple[Node, int]](self._lock)

    def encode(self, layer: Node) -> Patch:
        """A patch that has its rows in it, however long they are; see ``store``."""
        rows, pieced_bytes = [], 0
        found = [(0, b"", layer)]
        for number, (parent, name, n) in enumerate(found):  # It grows meanwhile.
            found.extend((number, *child) for child in n.children.items())
            pieced_bytes += n.size if n.pieces else 0
            is_big = n.size >= BIG_BLOB_MIN and not n.pieces
            chunks = self._chunks.of(n.digest).hashes if is_big and n.digest else b""
            attributes = n.mode, n.uid, n.gid, n.mtime_ns, n.xattrs, n.rdev
            content = n.target, n.digest, n.inline, n.size, n.opaque, n.pieces, chunks
            fields = (parent, name, *attributes, *content)
            rows.append(_Row(*fields))
        data = msgspec.msgpack.encode(rows)
        return Patch(None, data, len(data), pieced_bytes)

    def store(self, patch: Patch, layer: Node) -> Patch:
        """What ``encode`` made of a layer, as a manifest can hold it; on disk when this returns."""
        if patch.size <= INLINE_BYTES_MAX:
            return patch
        name = self._cas.put_bytes(patch.data)
        self._remember(name, layer, patch.size)
        return msgspec.structs.replace(patch, digest=name, data=b"")

    def layer(self, patch: Patch) -> Node:
        """The nodes of a patch; the caller must not change them.

        Raises:
            BlobMissingError, BlobCorruptError: of its blob, or it is not in our form.
        """
        if patch.digest is None:
            return decode_layer(patch.data, self._chunks)
        known = self._layers.get(patch.digest)
        if known is None:
            data = self._cas.read(Digest(patch.digest))
            known = decode_layer(data, self._chunks), len(data)
        self._remember(patch.digest, *known)
        return known[0]

    def forget(self, patches: Iterable[Patch]) -> None:
        """Free the nodes of patches that something has replaced; ``layer`` can read them again."""
        with self._lock:
            for each in patches:
                self._layers.pop(each.digest or "", None)

    def rows(self, patch: Patch) -> bytes:
        """Return a patch as ``decode_layer`` takes it. Raises the errors of ``layer``."""
        return patch.data if patch.digest is None else self._cas.read(Digest(patch.digest))

    def _remember(self, name: str, layer: Node, size: int) -> None:
        with self._lock:
            if self._layers.pop(name, None) is None:
                room = CACHED_BYTES_MAX - size - sum(n for _, n in self._layers.values())
                while room < 0 and self._layers:
                    room += self._layers.popitem(last=False)[1][1]
            self._layers[name] = layer, size


def decode_layer(data: bytes, chunks: ChunkStore | None = None) -> Node:
    """Return the nodes of a patch's rows, and put the chunk lists of big files into ``chunks``."""
    nodes: list[Node] = []
    try:
        for row in _decode(data):
            node = _node(row)
            if nodes:
                _require(nodes[row.parent].is_dir, "a name lies in no directory")
                nodes[row.parent].children[row.name] = node
            nodes.append(node)
            if chunks and row.chunks and node.digest and chunks.find(node.digest) is None:
                chunks.keep(node.digest, ChunkList(row.size, row.chunks))
        _require(nodes[0].is_dir, "its root is no directory")
    except (ValueError, IndexError) as error:
        raise BlobCorruptError(f"a patch of an image is damaged: {error}") from error
    return nodes[0]


def _node(row: _Row) -> Node:
    if row.pieces:
        _require(stat.S_ISREG(row.mode) and row.digest is not None, "pieces of no file")
        _require(sum(each.size for each in row.pieces) == row.size, "pieces of another size")
        for each in row.pieces:
            _require(
                is_digest(each.digest) if each.digest else len(each.data) == each.size, "piece"
            )
    return Node(
        mode=row.mode,
        uid=row.uid,
        gid=row.gid,
        mtime_ns=row.mtime_ns,
        xattrs=row.xattrs,
        rdev=row.rdev,
        target=row.target,
        digest=None if row.digest is None else Digest(row.digest),
        inline=row.inline,
        size=row.size,
        opaque=row.opaque,
        pieces=row.pieces,
    )


def _require(is_right: bool, what: str) -> None:
    if not is_right:
        raise ValueError(what)


def composed(lower: Node | None, upper: Node) -> Node:
    """One patch that does what two do, one after the other."""
    if lower is None or upper.opaque or not (lower.is_dir and upper.is_dir):
        return upper
    children = dict(lower.children)
    for name, node in upper.children.items():
        if node.is_whiteout and lower.opaque:
            children.pop(name, None)
        else:
            children[name] = composed(children.get(name), node)
    return upper.replace(children=children, opaque=lower.opaque)


def hides(patch: Node, path: bytes) -> bool:
    """Whether a patch removes or replaces the file that lay at an absolute path."""
    node = patch
    for name in path.split(b"/")[1:]:
        if node.opaque or not node.is_dir:
            return True
        if name not in node.children:
            return False
        node = node.children[name]
    return True


def pieced(layer: Node) -> list[Piece]:
    """The pieces of a layer's files."""
    pieces, stack = list[Piece](), [layer]
    while stack:
        node = stack.pop()
        if node.children:
            stack += [each for each in node.children.values() if each.children or each.pieces]
        pieces += node.pieces
    return pieces
