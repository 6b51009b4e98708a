"""Takes the body of an HTTP/1.1 answer out of its framing, piece by piece. Pure."""

from __future__ import annotations

import re
from typing import Final, Protocol

LINE_BYTES_MAX: Final = 64 * 1024
"""The limit for a chunk's size line, and for a trailer."""
_SIZE_LINE: Final = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(?:;[^\n]*)?\r?\n")


class Filter(Protocol):
    """Reads and changes a body on its way. It is pickled to go on in the carrier."""

    def pass_stream(self, piece: bytes) -> bytes:
        """Return what goes to the client now. An empty piece is the end."""

    def counts(self) -> tuple[int, int]:
        """Return what it has counted so far."""

    def set_counts(self, first: int, second: int, /) -> None:
        """Take over the counts of its copy in the carrier."""


class Body:
    """A body that ends with its connection."""

    ends_at_close = True
    is_whole = False

    def decode(self, data: bytes) -> bytes:
        """Return the bytes of the body in the next bytes of the connection.

        Raises:
            ValueError: the framing is wrong.
        """
        return data


class SizedBody(Body):
    """A body with a Content-Length."""

    ends_at_close = False

    def __init__(self, size: int) -> None:
        self.size = size
        self._left = size
        self.is_whole = not size

    def decode(self, data: bytes) -> bytes:
        """Return the data up to the end of the body."""
        data = data[: self._left]
        self._left -= len(data)
        self.is_whole = not self._left
        return data


class ChunkedBody(Body):
    """A body in chunks. Their extensions and the trailers are dropped."""

    ends_at_close = False

    def __init__(self) -> None:
        self._left = 0
        """The bytes that are missing of the present chunk."""
        self._line = b""
        """The beginning of a line whose end has not come yet."""
        self._is_after_chunk = False
        self._is_in_trailers = False

    def decode(self, data: bytes) -> bytes:
        """Return the content of the chunks."""
        if self._line:
            data, self._line = self._line + data, b""
        is_between_chunks = not (self._is_after_chunk or self._is_in_trailers)
        if is_between_chunks and (found := _SIZE_LINE.match(data)):
            piece = data[found.end() : -2]
            if piece and len(piece) == int(found[1], 16) and data.endswith(b"\r\n"):
                return piece  # A token usually arrives as one whole chunk.
        pieces, at, size = [], 0, len(data)
        while at < size and not self.is_whole:
            if self._left:
                piece = data[at : at + self._left]
                pieces.append(piece)
                at += len(piece)
                self._left -= len(piece)
            elif end := data.find(b"\n", at) + 1:
                self._read_line(data[at:end])
                at = end
            elif size - at > LINE_BYTES_MAX:
                raise ValueError("a line between two chunks is too long")
            else:
                self._line = data[at:]
                break
        return b"".join(pieces)

    def _read_line(self, line: bytes) -> None:
        if self._is_after_chunk:
            if line not in (b"\r\n", b"\n"):
                raise ValueError("a chunk is longer than its size")
            self._is_after_chunk = False
        elif self._is_in_trailers:
            self.is_whole = line in (b"\r\n", b"\n")
        elif found := _SIZE_LINE.fullmatch(line):
            self._left = int(found[1], 16)
            self._is_after_chunk = self._left > 0
            self._is_in_trailers = not self._left
        else:
            raise ValueError("a chunk has no size")
