"""Trees as tar archives and OCI layers: the same tree gives the same bytes, everywhere."""

from __future__ import annotations

import hashlib
import os
import stat
import zlib
from collections.abc import Callable, Container, Iterator
from functools import partial
from typing import Protocol

from hostd.build import tar
from hostd.errors import InvalidError
from hostd.fs import CAS, Node, Tree
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.unpacked.entries import WHITEOUT
from hostd.memory import PIECE_BYTES
from hostd.shared.file_names import spell

GZIP_LEVEL = 3
"""A third of the time of Docker's 6, for 4 % more bytes (site-packages of scikit-learn)."""
ZSTD_LEVEL = 3

_KINDS = {
    stat.S_IFREG: tar.FILE,
    stat.S_IFDIR: tar.DIRECTORY,
    stat.S_IFLNK: tar.SYMLINK,
    stat.S_IFIFO: tar.FIFO,
    stat.S_IFCHR: tar.CHARACTER,
    stat.S_IFBLK: tar.BLOCK_DEVICE,
}


def pack(
    tree: Tree,
    source: CAS | BlockingReader,
    links: Container[Node] | None = None,
    *,
    is_layer: bool = False,
) -> Iterator[bytes]:
    """The archive of a tree or layer, in pieces of about a MiB. Sockets are left out: tar has none.

    With ``links``, only those nodes may have several names, and no others are remembered.

    Raises:
        BlobMissingError, BlobCorruptError: of a file's content.
        InvalidError: with ``is_layer``, a name would be read as a deletion.
    """
    content = partial(_content, cas=source) if isinstance(source, CAS) else source.files_in(tree)
    buffer = bytearray()
    names: dict[Node, bytes] = {}
    for path, node in tree.walk():
        name = b"./" if path == b"/" else path[1:] + (b"/" if node.is_dir else b"")
        if node.is_whiteout:
            above, _, hidden = path[1:].rpartition(b"/")
            hidden = WHITEOUT + hidden
            name = above + b"/" + hidden if above else hidden
            buffer += tar.header(tar.Member(name=name))
            continue
        if is_layer and b"/" + WHITEOUT in path:
            raise InvalidError(
                f"an archive of images cannot hold {spell(path)}, because there a name that"
                " begins with .wh. deletes another file",
                hint="rename or remove it in a further step",
            )
        kind = _KINDS.get(stat.S_IFMT(node.mode))
        if kind is None:
            continue
        first = names.setdefault(node, name) if links is None or node in links else name
        if first is not name:
            buffer += tar.header(_member(name, node, tar.HARD_LINK, target=first, size=0))
            continue
        size = node.size if kind == tar.FILE else 0
        buffer += tar.header(_member(name, node, kind, target=node.target, size=size))
        if node.inline:
            buffer += tar.padded(node.inline)
        elif node.digest is not None:
            for piece in content(node):
                buffer += piece
                if len(buffer) >= PIECE_BYTES:
                    yield bytes(buffer)
                    buffer.clear()
            buffer += b"\0" * (-size % tar.BLOCK)
        if len(buffer) >= PIECE_BYTES:
            yield bytes(buffer)
            buffer.clear()
    yield bytes(buffer) + tar.END


def _member(name: bytes, node: Node, kind: int, *, target: bytes, size: int) -> tar.Member:
    return tar.Member(
        name=name,
        kind=kind,
        mode=stat.S_IMODE(node.mode),
        uid=node.uid,
        gid=node.gid,
        size=size,
        mtime_ns=node.mtime_ns,
        target=target,
        major=os.major(node.rdev),
        minor=os.minor(node.rdev),
        xattrs=dict(node.xattrs),
    )


def _content(node: Node, cas: CAS) -> Iterator[bytes]:
    assert node.digest is not None, "only files with a blob come here"
    fd = cas.open(node.digest)
    try:
        while piece := os.read(fd, PIECE_BYTES):
            yield piece
    finally:
        os.close(fd)


class Sum:
    """Digest and length of what passes by."""

    def __init__(self) -> None:
        self._hasher = hashlib.sha256()
        self.size = 0

    def add(self, piece: bytes) -> None:
        """Count and hash a piece."""
        self._hasher.update(piece)
        self.size += len(piece)

    @property
    def digest(self) -> str:
        """``sha256:…`` of everything until now."""
        return f"sha256:{self._hasher.hexdigest()}"

    def over(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        """The pieces, unchanged."""
        for piece in pieces:
            self.add(piece)
            yield piece


class _Compressor(Protocol):
    def compress(self, data: bytes, /) -> bytes: ...
    def flush(self) -> bytes: ...


def compressed(pieces: Iterator[bytes], kind: str) -> Iterator[bytes]:
    """A stream in gzip or zstd; no time and no name is in it."""
    compressor = _MAKERS[kind]()
    for piece in pieces:
        if data := compressor.compress(piece):
            yield data
    yield compressor.flush()


def _zstd() -> _Compressor:
    import zstandard  # noqa: PLC0415 - only for who asks for it

    found: _Compressor = zstandard.ZstdCompressor(
        level=ZSTD_LEVEL, write_checksum=True
    ).compressobj()
    return found


_MAKERS: dict[str, Callable[[], _Compressor]] = {
    "gzip": lambda: zlib.compressobj(GZIP_LEVEL, wbits=31),
    "zstd": _zstd,
}
