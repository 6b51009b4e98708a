"""Compressed streams as plain ones: gzip, zstd, bzip2, xz, or none of them, told by first bytes.

Output comes in bounded pieces however much a byte of input stands for, and a stream that goes on
growing a few hundredfold is taken for an attack: disks are smaller than what 1 GB of gzip can hold.
"""

from __future__ import annotations

import bz2
import lzma
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any, Protocol

from isal import isal_zlib

from hostd.errors import InvalidError
from hostd.memory import PIECE_BYTES
from hostd.shared.limits import COMPRESSION_RATIO_MAX, COMPRESSION_WINDOW_BYTES_MAX

BOMB_BYTES_MIN = 1 << 30
"""Whatever the ratio, so much may come out."""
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


class Growth:
    """Counts the bytes that come out of a stream, also those of the streams inside it."""

    def __init__(self, origin: Pieces) -> None:
        self._origin = origin
        self._produced = 0

    def add(self, size: int) -> None:
        """Count so many more bytes. Raises InvalidError if the stream is a bomb."""
        self._produced += size
        if self._produced > max(BOMB_BYTES_MIN, COMPRESSION_RATIO_MAX * self._origin.taken):
            raise InvalidError(
                f"compressed data grows more than {COMPRESSION_RATIO_MAX}-fold:"
                f" {self._produced >> 20} MiB out of {self._origin.taken >> 10} KiB"
            )


def decompressed(source: Pieces, growth: Growth | None = None) -> Pieces:
    """The plain bytes of a stream.

    Args:
        growth: that of the outermost stream, if this one lies inside another.

    Raises:
        InvalidError: also while it is read: the stream is damaged, cut off, or a bomb.
    """
    head = source.look(6)
    if head.startswith(b"\x1f\x8b"):
        pieces = _inflated(source)
    elif head.startswith(b"\x28\xb5\x2f\xfd"):
        pieces = _unzstd(source)
    elif head.startswith(b"BZh"):
        pieces = _unpacked(source, bz2.BZ2Decompressor, b"BZh")
    elif head.startswith(b"\xfd7zXZ\0"):
        # Beside its dictionary, the decoder needs less than a megabyte.
        make = partial(lzma.LZMADecompressor, memlimit=COMPRESSION_WINDOW_BYTES_MAX + (1 << 20))
        pieces = _unpacked(source, make, b"\xfd7zXZ\0")
    else:
        return source
    return Pieces(_limited(pieces, growth or Growth(source)))


def _limited(pieces: Iterator[bytes], growth: Growth) -> Iterator[bytes]:
    try:
        for piece in pieces:
            growth.add(len(piece))
            yield piece
    except _DAMAGE as error:
        raise _unreadable(error) from error


def _unreadable(error: BaseException) -> InvalidError:
    """Neither library has a class or a code for a window that is too large."""
    if "memory" in str(error).lower():
        limit_mib = COMPRESSION_WINDOW_BYTES_MAX >> 20
        return InvalidError(f"compressed data is damaged, or its window is over {limit_mib} MiB")
    return InvalidError(f"compressed data is damaged: {error}")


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
        decompressor = zstandard.ZstdDecompressor(max_window_size=COMPRESSION_WINDOW_BYTES_MAX)
        while data:
            frame = decompressor.decompressobj()
            while not frame.eof:
                if not data and not (data := memoryview(source.read(PIECE_BYTES))):
                    raise _cut_off()
                # A block of a frame is 128 KiB: small input keeps the output small.
                piece, data = frame.decompress(data[:1024]), data[1024:]
                if piece:
                    yield piece
            data = memoryview(frame.unused_data + data or source.read(PIECE_BYTES))
    except zstandard.ZstdError as error:
        raise _unreadable(error) from error
