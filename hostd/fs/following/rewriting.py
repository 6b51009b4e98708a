"""Gives a file newer content in place, so that its descriptors and its locks stay valid."""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, field

from hostd.fs.cas import CAS
from hostd.fs.saving.restoring import content_of
from hostd.fs.tree import Node, Piece
from hostd.fs.versions.pieces import pieces_of


@dataclass
class LockedFiles:
    """The paths of one round of a delivery that programs lock. No lock is taken during it."""

    held: set[bytes] = field(default_factory=set)
    """These must stay as they are."""
    in_place: set[bytes] = field(default_factory=set)
    open: set[bytes] = field(default_factory=set)
    locking: set[bytes] = field(default_factory=set)
    """A program waits for an exclusive lock on each of these."""
    spared: set[bytes] = field(default_factory=set)
    """The delivery adds the held paths that it would have changed."""
    renewed: set[bytes] = field(default_factory=set)
    """The delivery adds the paths whose content it has changed in place, apart from SQLite's."""


def new_pieces(old: Node | None, new: Node) -> Iterator[tuple[int, Piece]]:
    """Yield the pieces of a file, with their offsets, that its older content has not there."""
    known = set(_placed(old)) if old is not None else set()
    return (each for each in _placed(new) if each not in known)


def rewrite(cas: CAS, path: str, old: Node | None, new: Node) -> None:
    """Write what differs. Doing so again finishes a rewrite that was broken off. Blocks."""
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        for start, piece in new_pieces(old, new):
            offset = start
            for data in content_of(cas, new.replace(pieces=(piece,))):
                if os.pread(fd, len(data), offset) != data:
                    _write_all(fd, data, offset)
                offset += len(data)
        os.ftruncate(fd, new.size)
    finally:
        os.close(fd)


def _placed(node: Node) -> Iterator[tuple[int, Piece]]:
    offset = 0
    for piece in pieces_of(node):
        yield offset, piece
        offset += piece.size


def _write_all(fd: int, data: bytes, offset: int) -> None:
    rest = memoryview(data)
    while rest:
        rest = rest[os.pwrite(fd, rest, offset + len(data) - len(rest)) :]
