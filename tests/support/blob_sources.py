"""A source of blobs that behaves like a bucket behind one slow link."""

from __future__ import annotations

import asyncio
import errno
import math

from blake3 import blake3

from hostd.errors import BlobMissingError
from hostd.fs.sources import Sink
from hostd.ids import Digest, digest


def name_of(content: bytes) -> Digest:
    return digest(blake3(content).hexdigest())


class RangeSource:
    """Serves one request at a time, tells no sizes, and refuses to read beyond a blob's end."""

    def __init__(self, *contents: bytes, piece: int = 1 << 20, pause_s: float = 0.0) -> None:
        self.name = f"ranges {id(self)}"
        self.blobs = {name_of(each): each for each in contents}
        self.sent = 0
        self.silent_after = math.inf
        """It falls silent when it has sent so many bytes."""
        self._piece = piece
        self._pause_s = pause_s
        self._link = asyncio.Lock()

    async def fetch(
        self, d: Digest, sink: Sink, *, offset: int = 0, length: int | None = None
    ) -> None:
        if d not in self.blobs:
            raise BlobMissingError("not here")
        data = memoryview(self.blobs[d])[offset:][:length]
        async with self._link:
            for start in range(0, len(data), self._piece):
                await asyncio.sleep(3600 if self.sent >= self.silent_after else self._pause_s)
                piece = data[start : start + self._piece]
                self.sent += len(piece)
                sink.write(piece)
        if length is not None and len(data) < length:
            raise OSError(errno.ERANGE, "the range is not satisfiable")
