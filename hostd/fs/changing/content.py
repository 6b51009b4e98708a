"""Reads a file that may consist of pieces. Each blob is fetched when a read first reaches it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final

from blake3 import blake3

from hostd.fs.chunks import BIG_BLOB_MIN
from hostd.fs.tree import Node, Piece
from hostd.fs.treefs import OpenFile, TreeFS
from hostd.fs.versions.pieces import pieces_of
from hostd.ids import Digest, hex_of

HASHED_BYTES: Final = 1 << 20
COMPARED_BYTES: Final = 4_096


class Content:
    """The blobs of one open file, in hostd-fs. Its methods raise OSError."""

    def __init__(self, trees: TreeFS) -> None:
        self._trees = trees
        self._blobs: dict[Digest, OpenFile] = {}
        self._readers = 0
        self._needed: set[Digest | None] = set()

    async def read(self, node: Node, offset: int, size: int) -> bytes:
        """Return a range of a version of the file, which is shorter only at the end."""
        parts = []
        self._readers += 1
        try:
            for piece in pieces_of(node):
                start = max(offset, 0)
                end = min(offset + size, piece.size)
                if start < end:
                    parts.append(await self._read_piece(piece, start, end))
                offset -= piece.size
        finally:
            self._readers -= 1
            self._close_unneeded()
        return b"".join(parts)

    async def _read_piece(self, piece: Piece, start: int, end: int) -> bytes:
        if piece.digest is None:
            return piece.data[start:end]
        if piece.digest not in self._blobs:
            opened = await self._trees.open_blob(piece.digest, piece.size)
            if self._blobs.setdefault(piece.digest, opened) is not opened:
                self._trees.close(opened)  # Another reader was faster.
        # The bytes are copied, because the next read uses the same buffer.
        return bytes(await self._trees.read_from(self._blobs[piece.digest], start, end - start))

    async def has_grown(self, old: Node, new: Node, pause: Callable[[], Awaitable[None]]) -> bool:
        """Return whether a newer version of the file begins with all bytes of an older one."""
        if new.size <= old.size:
            return (new.digest, new.inline) == (old.digest, old.inline)
        if old.digest is None:
            return await self.read(new, 0, old.size) == (old.inline or b"")
        if old.size >= BIG_BLOB_MIN:  # A new checkpoint must not be fetched whole for this.
            end = (old.size - COMPARED_BYTES, COMPARED_BYTES)
            if await self.read(old, *end) != await self.read(new, *end):
                return False
        hasher = blake3()
        for offset in range(0, old.size, HASHED_BYTES):
            hasher.update(await self.read(new, offset, min(HASHED_BYTES, old.size - offset)))
            await pause()
        return hasher.hexdigest() == hex_of(old.digest)

    def keep_only(self, *nodes: Node) -> None:
        """Close the blobs that these versions lack, as soon as no read is under way."""
        self._needed = {piece.digest for node in nodes for piece in pieces_of(node)}
        self._close_unneeded()

    def _close_unneeded(self) -> None:
        if not self._readers:
            for digest in self._blobs.keys() - self._needed:
                self._trees.close(self._blobs.pop(digest))
