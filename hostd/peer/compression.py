"""Compresses content on its way to another host, where that is quicker than sending it plain.

Content travels in pieces that are compressed one by one, so each can be judged by itself: a sample
shows whether it shrinks, and photos, archives and most weights go as they are. The receiver unpacks
no piece beyond its stated size, and hashes the result like any other content.

These functions may be called in any thread. zstd works without the interpreter lock.
"""

from __future__ import annotations

import socket
import threading
from struct import Struct
from typing import Final

import zstandard

from hostd.fs.sources import Bytes

PIECE_BYTES: Final = 256 * 1024
"""No piece is larger when it is unpacked."""
LEVEL: Final = 1
SAMPLE_BYTES: Final = 8 * 1024
SHRUNK_SHARE: Final = 0.9
"""A piece goes compressed only if that leaves at most this share of it."""
PLAIN_RUN: Final = 8
"""After so many pieces in a row that have not shrunk, only one small piece in so many is tried."""
FAST_BYTES_PER_S: Final = 300e6
"""One core compresses little more than this, so a faster connection gets its content plain."""
HEADER: Final = Struct(">II")
"""A piece's size, and the number of bytes that follow. They are fewer if it is compressed."""

_TCP_INFO: Final = Struct("=120xQ40xQQ")
"""The fields tcpi_bytes_acked, tcpi_busy_time and tcpi_rwnd_limited of linux/tcp.h."""


class BadPieceError(OSError):
    """What has arrived is not the piece that its header describes."""


class _Codecs(threading.local):
    """zstd's contexts are costly to make, and cannot be shared between threads."""

    def __init__(self) -> None:
        self.compressor = zstandard.ZstdCompressor(level=LEVEL)
        self.decompressor = zstandard.ZstdDecompressor()


_codecs = _Codecs()


def is_slow(connection: socket.socket) -> bool:
    """Return whether the kernel has measured a connection to be slower than compression."""
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_INFO.size)
    if len(info) < _TCP_INFO.size:
        return False
    delivered, busy_us, receiver_us = _TCP_INFO.unpack(info)
    # Compression does not help with the time in which the receiver had no room.
    link_s = (busy_us - receiver_us) / 1e6
    # The few packets of a handshake say nothing about the link.
    return bool(delivered >= PIECE_BYTES and delivered < FAST_BYTES_PER_S * link_s)


def compressed(piece: Bytes) -> bytes | None:
    """Return a piece in compressed form, or None if it does not shrink enough."""
    compress = _codecs.compressor.compress
    if len(piece) > 4 * SAMPLE_BYTES:
        sample = memoryview(piece)[len(piece) // 2 :][:SAMPLE_BYTES]
        if len(compress(sample)) > SHRUNK_SHARE * SAMPLE_BYTES:
            return None
    packed = compress(piece)
    return packed if len(packed) <= SHRUNK_SHARE * len(piece) else None


class Attempts:
    """Compresses the pieces of one connection, and tries less often while none of them shrinks."""

    def __init__(self) -> None:
        self._plain_in_a_row = 0

    def of(self, piece: bytes) -> bytes:
        """Return a piece as it is sent."""
        # A large piece is judged by a sample, which costs little.
        is_tried = len(piece) > 4 * SAMPLE_BYTES or self._plain_in_a_row < PLAIN_RUN
        is_tried = is_tried or self._plain_in_a_row % PLAIN_RUN == 0
        packed = compressed(piece) if is_tried else None
        self._plain_in_a_row = 0 if packed else self._plain_in_a_row + 1
        return packed or piece


def sizes_in(header: Bytes) -> tuple[int, int]:
    """Return the two sizes of a piece's header; BadPieceError if no piece can have them."""
    size, sent = HEADER.unpack(header) if len(header) == HEADER.size else (0, 0)
    if not 0 < sent <= size <= PIECE_BYTES:
        raise BadPieceError(f"a piece of {size} bytes cannot come as {sent}")
    return size, sent


def unpacked(data: Bytes, size: int) -> Bytes:
    """Return the piece of this size for what has followed its header; BadPieceError."""
    if len(data) == size:
        return data
    try:
        # zstd allocates what the frame itself states, and then refuses to write beyond that.
        if zstandard.frame_content_size(data) != size:
            raise BadPieceError(f"a compressed piece does not have its stated {size} bytes")
        return _codecs.decompressor.decompress(data)
    except zstandard.ZstdError as error:
        raise BadPieceError(f"a compressed piece is damaged: {error}") from None


def message_of(piece: bytes) -> bytes:
    """Return a piece with its header, as a message for a channel."""
    data = compressed(piece) or piece
    return HEADER.pack(len(piece), len(data)) + data


def piece_in(message: bytes) -> Bytes:
    """Return the piece of which ``message_of`` has made a message; BadPieceError."""
    size, sent = sizes_in(message[: HEADER.size])
    if len(message) != HEADER.size + sent:
        raise BadPieceError(f"a piece that was announced with {sent} bytes has another length")
    return unpacked(memoryview(message)[HEADER.size :], size)
