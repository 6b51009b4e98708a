"""Compressed streams as plain ones: gzip, zstd, bzip2, xz, or none of them, told by first bytes.

Output comes in bounded pieces however much a byte of input stands for, and a stream that goes on
growing a few hundredfold is taken for an attack: disks are smaller than what 1 GB of gzip can hold.
"""

from __future__ import annotations

import bz2
import lzma
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol

from isal import isal_zlib

from hostd.errors import InvalidError
from hostd.memory import PIECE_BYTES

BOMB_BYTES_MIN = 1 << 30
"""Whatever the ratio, so much may come out."""
BOMB_RATIO_MAX = 250
"""gzip reaches 1,032 with nothing but zeros; the text of a log file 20."""
_DAMAGE: tuple[Any, ...] = (isal_zlib.error, lzma.LZMAError, OSError, EOFError)
"""What decompressors raise. Any: the stubs of isal take its error for an instance."""


class Readable(Protocol):
    """Something to read from, in order."""

    def read(self, size: int, /) -> bytes:
        """At least one byte and at most ``size``; nothing at the end."""
        ...


class Pieces:
    """Pieces of a stream as something to read from."""

    def __init__(self, pieces: Iterable[bytes]) -> None:
        self._pieces = iter(pieces)
        self._piece = b""
        self._at = 0
        """How much of the piece was read: headers are small, and cutting it each time is slow."""
        self.taken = 0
        """Bytes that were read."""

    def read(self, size: int, /) -> bytes:
        """See ``Readable``."""
        while self._at >= len(self._piece):
            piece = next(self._pieces, None)
            if piece is None:
                return b""
            self._piece, self._at = piece, 0
        data = self._piece[self._at : self._at + size]
        self._at += len(data)
        self.taken += len(data)
        return data

    def look(self, size: int) -> bytes:
        """The next bytes, which stay; fewer only at the end."""
        self._piece, self._at = self._piece[self._at :], 0
        while len(self._piece) < size:
            piece = next(self._pieces, None)
            if piece is None:
                break
            self._piece += piece
        return self._piece[:size]


def decompressed(source: Pieces) -> Pieces:
    """The plain bytes of a stream.

    Raises:
        InvalidError: also while it is read: the stream is damaged, cut off, or a bomb.
    """
    head = source.look(6)
    if head.startswith(b"\x1f\x8b"):
        return Pieces(_limited(source, _inflated(source)))
    if head.startswith(b"\x28\xb5\x2f\xfd"):
        return Pieces(_limited(source, _unzstd(source)))
    if head.startswith(b"BZh"):
        return Pieces(_limited(source, _unpacked(source, bz2.BZ2Decompressor, b"BZh")))
    if head.startswith(b"\xfd7zXZ\0"):
        return Pieces(_limited(source, _unpacked(source, lzma.LZMADecompressor, b"\xfd7zXZ\0")))
    return source


def _limited(source: Pieces, pieces: Iterator[bytes]) -> Iterator[bytes]:
    produced = 0
    try:
        for piece in pieces:
            produced += len(piece)
            if produced > BOMB_BYTES_MIN and produced > BOMB_RATIO_MAX * source.taken:
                raise InvalidError(
                    f"compressed data grows more than {BOMB_RATIO_MAX}-fold:"
                    f" {produced >> 20} MiB out of {source.taken >> 10} KiB"
                )
            yield piece
    except _DAMAGE as error:
        raise InvalidError(f"compressed data is damaged: {error}") from error


def _cut_off() -> InvalidError:
    return InvalidError("compressed data is cut off")


def _inflated(source: Pieces) -> Iterator[bytes]:
    """gzip, of one or many members; zeros after the last one are padding."""
    data = source.read(PIECE_BYTES)
    while data.lstrip(b"\0"):
        member = isal_zlib.decompressobj(31)
        while not member.eof:
            piece = member.decompress(data, PIECE_BYTES)
            data = member.unconsumed_tail
            if piece:
                yield piece
            elif not member.eof and not data and not (data := source.read(PIECE_BYTES)):
                # Only without output: some may be left when all input is taken.
                raise _cut_off()
        data = member.unused_data or source.read(PIECE_BYTES)


class _Decompressor(Protocol):
    @property
    def eof(self) -> bool: ...
    @property
    def needs_input(self) -> bool: ...
    @property
    def unused_data(self) -> bytes: ...
    def decompress(self, data: bytes, max_length: int = -1) -> bytes: ...


def _unpacked(source: Pieces, make: Callable[[], _Decompressor], magic: bytes) -> Iterator[bytes]:
    """bzip2 and xz, of one or many streams."""
    data = source.read(PIECE_BYTES)
    while data.startswith(magic[:1]):
        member = make()
        while not member.eof:
            if member.needs_input and not data and not (data := source.read(PIECE_BYTES)):
                raise _cut_off()
            if piece := member.decompress(data, PIECE_BYTES):
                yield piece
            data = b""
        data = member.unused_data or source.read(PIECE_BYTES)


def _unzstd(source: Pieces) -> Iterator[bytes]:
    try:
        import zstandard  # noqa: PLC0415 - only images with such layers need it
    except ImportError as error:
        raise InvalidError(
            "data is compressed with zstd, which this host cannot read",
            hint="pip install zstandard into hostd's environment",
        ) from error
    try:
        data = memoryview(source.read(PIECE_BYTES))  # Cutting bytes would copy the rest each time.
        while data:
            frame = zstandard.ZstdDecompressor().decompressobj()
            while not frame.eof:
                if not data and not (data := memoryview(source.read(PIECE_BYTES))):
                    raise _cut_off()
                # A block of a frame is 128 KiB: small input keeps the output small.
                piece, data = frame.decompress(data[:1024]), data[1024:]
                if piece:
                    yield piece
            data = memoryview(frame.unused_data + data or source.read(PIECE_BYTES))
    except zstandard.ZstdError as error:
        raise InvalidError(f"compressed data is damaged: {error}") from error
