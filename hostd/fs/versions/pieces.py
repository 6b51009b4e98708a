"""Files that grow, stored in pieces: appending to one stores about what was appended.

The node of such a file has the digest of all of its content, which need not be a blob anywhere.
Each piece is at least twice as long as all that follows it, so there are few, and a byte is stored
again only about as often as the file doubles.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from typing import Final

from blake3 import blake3

from hostd.fs.batch import Batch
from hostd.fs.cas import CAS
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.tree import Node, Piece
from hostd.fs.versions.rewritten import rewritten_file
from hostd.ids import Digest, digest

MERGED_BYTES_MAX: Final = 8 << 20
"""Pieces are not merged into longer ones."""
APPENDED_BYTES_MAX: Final = 64 << 20
PIECES_MAX: Final = 256
"""Beyond either, the file is stored whole."""
_READ_BYTES: Final = 1 << 20


def pieces_of(node: Node) -> Sequence[Piece]:
    """The content of a regular file, however it is stored."""
    return node.pieces or (Piece(node.size, node.digest, node.inline or b""),)


def stored_file(node: Node, fd: int, batch: Batch, cas: CAS, before: Node | None) -> Node:
    """A node with the content of an open file of over 1 KiB, which others may be writing.

    Args:
        before: what was stored at its path. It is used again if the file has only grown, and in
            part if little of it has changed (``rewritten.py``).
    """
    if (grown := grown_file(node, fd, cas, before)) is not None:
        return grown
    if (rewritten := rewritten_file(node, fd, batch, cas, before)) is not None:
        return rewritten
    name, size = batch.add_copy(fd)
    return node.replace(digest=name, size=size)


def grown_file(node: Node, fd: int, cas: CAS, before: Node | None) -> Node | None:
    """As ``stored_file``, but return None for a file that has to be stored whole."""
    if before is None or (grown := _store_growth(cas, fd, before)) is None:
        return None
    return node.replace(digest=grown[0], size=grown[1], pieces=grown[2])


def _store_growth(cas: CAS, fd: int, before: Node) -> tuple[Digest, int, tuple[Piece, ...]] | None:
    """Digest, size and pieces; None: it has not just grown, or is better stored whole."""
    size = os.fstat(fd).st_size
    appended = size - before.size
    if before.digest is None or not (0 if before.pieces else 1) <= appended <= APPENDED_BYTES_MAX:
        return None
    kept, start = list(pieces_of(before)), before.size
    while kept and _is_merged(kept[-1], size - start):
        start -= kept.pop().size
    # Asking also keeps them from the garbage collection.
    is_here = all(each.digest is not None and cas.is_verified(each.digest) for each in kept)
    if not (is_here and 0 < len(kept) < PIECES_MAX):
        return None
    hasher = blake3()
    for data in _read(fd, 0, start):
        hasher.update(data)
    rest = b"".join(_read(fd, start, size))
    if digest(hasher.copy().update(rest[: before.size - start]).hexdigest()) != before.digest:
        return None
    if start + len(rest) != size:
        return None
    if not rest:
        return before.digest, size, before.pieces
    is_small = len(rest) <= INLINE_MAX
    last = Piece(len(rest), None, rest) if is_small else Piece(len(rest), cas.put_bytes(rest))
    return digest(hasher.update(rest).hexdigest()), size, (*kept, last)


def _is_merged(piece: Piece, behind_bytes: int) -> bool:
    is_short = piece.size < 2 * behind_bytes and piece.size + behind_bytes <= MERGED_BYTES_MAX
    return piece.digest is None or is_short


def _read(fd: int, start: int, end: int) -> Iterator[bytes]:
    while start < end and (data := os.pread(fd, min(_READ_BYTES, end - start), start)):
        yield data
        start += len(data)


def joined(cas: CAS, node: Node, *, sync: bool) -> Node:
    """A layer in which every file that had pieces is one blob of this host.

    Raises:
        BlobMissingError: a piece is not here.
        BlobCorruptError: the pieces are not the file.
    """
    if node.is_dir:
        inside = {name: joined(cas, child, sync=sync) for name, child in node.children.items()}
        return node.replace(children=inside)
    if not node.pieces or node.digest is None:
        return node
    if not cas.is_verified(node.digest):
        with cas.writer(expected=node.digest, sync=sync) as writer:
            for piece in node.pieces:
                writer.write(piece.data)
                if piece.digest is not None:
                    with os.fdopen(cas.open(piece.digest), "rb") as file:
                        while data := file.read(_READ_BYTES):
                            writer.write(data)
            writer.commit()
    return node.replace(pieces=())
