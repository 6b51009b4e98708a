"""Large files that are changed in place, such as databases, stored in pieces of one size.

Each version of such a file then shares all pieces that have not changed with the one before. The
first version in pieces costs the whole file once more, since a piece is a blob of its own.
"""

from __future__ import annotations

import os
from typing import Final

from blake3 import blake3

from hostd.errors import BlobError
from hostd.fs.batch import Batch
from hostd.fs.cas import CAS
from hostd.fs.erofs_format import INLINE_MAX
from hostd.fs.tree import Node, Piece
from hostd.ids import digest

FILE_BYTES_MIN: Final = 4 << 20
FILE_BYTES_MAX: Final = 1 << 30
"""Another host's start, and a workspace that follows, must fetch all pieces and join them."""
ROOM_FACTOR: Final = 10
"""The disk must have room for so many copies of the file. Each version in pieces leaves a joined
copy, which nothing names and which stays for the grace period of garbage. A whole file of an
earlier version or attempt gives way at once."""
PIECE_BYTES_MIN: Final = 256 << 10
PIECES_MAX: Final = 192
"""This leaves room for the pieces of later appends."""
SAMPLES: Final = 16
SAMPLE_BYTES: Final = 4096


def rewritten_file(node: Node, fd: int, batch: Batch, cas: CAS, before: Node | None) -> Node | None:
    """Return a node with an open file's content in pieces, or None if it is better stored whole."""
    status = os.fstat(fd)
    size = status.st_size
    is_sparse = status.st_blocks * 512 < size // 2  # A whole blob keeps its holes.
    if before is None or is_sparse or not FILE_BYTES_MIN <= size <= FILE_BYTES_MAX:
        return None
    if cas.room(cas.disks.home) < ROOM_FACTOR * size:
        return None
    if before.digest is None or not _is_mostly_same(fd, size, cas, before):
        return None
    length = PIECE_BYTES_MIN
    while length * PIECES_MAX < size:
        length *= 2
    if not before.pieces and size == before.size and _hash(fd, size, length) == before.digest:
        return None  # It has only been opened for writing.
    # Each piece and the whole are hashed from the same bytes, so a writer cannot make them differ.
    whole, pieces = blake3(), []
    for offset in range(0, size, length):
        data = os.pread(fd, min(length, size - offset), offset)
        whole.update(data)
        if len(data) > INLINE_MAX:
            pieces.append(Piece(len(data), batch.add_bytes(data)))
        elif data:
            pieces.append(Piece(len(data), None, data))
    size = sum(each.size for each in pieces)
    if size <= INLINE_MAX:  # It has just been truncated.
        return None
    return node.replace(digest=digest(whole.hexdigest()), size=size, pieces=tuple(pieces))


def _hash(fd: int, size: int, length: int) -> str:
    hasher = blake3()
    for offset in range(0, size, length):
        hasher.update(os.pread(fd, length, offset))
    return digest(hasher.hexdigest())


def _is_mostly_same(fd: int, size: int, cas: CAS, before: Node) -> bool:
    """Compare some places with the earlier content. A file that was written anew costs no more."""
    if before.size < size // 2:
        return False
    step = (min(size, before.size) - SAMPLE_BYTES) // SAMPLES
    same = 0
    for offset in range(step // 2, step * SAMPLES, step):
        old = _sample(cas, before, offset)
        same += bool(old) and old == os.pread(fd, len(old), offset)
    return same >= SAMPLES * 3 // 4


def _sample(cas: CAS, node: Node, offset: int) -> bytes:
    """Return some bytes of a stored file without verifying them, or none if they are not here."""
    whole = Piece(node.size, node.digest)
    # A mount has joined the pieces, and the host may have dropped those since.
    is_joined = node.digest is not None and cas.has(node.digest)
    for piece in (whole,) if is_joined else node.pieces:
        if offset >= piece.size:
            offset -= piece.size
        elif piece.digest is None:
            return piece.data[offset:]
        else:
            try:
                with cas.path(piece.digest).open("rb") as file:
                    return os.pread(file.fileno(), SAMPLE_BYTES, offset)
            except BlobError, OSError:
                break
    return b""
