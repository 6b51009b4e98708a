"""What a process wrote on one stream, kept so that clients can read it when they like.

Bytes are numbered from 0. The last ``BYTES_MAX`` are kept, whoever reads or not: a process that
nobody reads must not stop. While somebody does read, nothing is lost for them: the process is made
to wait instead, as a pipe would. With an ``Overflow``, earlier bytes are kept too while they fit.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncGenerator, Callable

from hostd.agent.entry.overflow import Overflow, OverflowSpace
from hostd.errors import ConflictError, OutputLostError

BYTES_MAX = 4 * 2**20
"""Of one stream."""
PIECE_BYTES = 256 * 1024
AHEAD_BYTES_MAX = 256 * 1024
"""How far a process may be ahead of ``take``. The rest of the spool is for the bytes that were on
their way to the client when a connection broke."""
STALLED_S = 60.0
"""How long a process waits for a reader that takes nothing; then it loses bytes."""


class Spool:
    """The end of one stream. Everything runs on the event loop."""

    def __init__(self, bytes_max: int = BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._data = bytearray()
        self._begin = 0
        """The number of the first byte that is kept."""
        self._overflow: Overflow | None = None
        """Has all bytes before ``_begin``, and maybe some more."""
        self._is_closed = False
        self._changed = asyncio.Event()
        self._serial = itertools.count()
        self._readers: dict[int, int] = {}
        """Where each reader is."""
        self._taken: int | None = None
        """Where ``take`` was called last; None: the process does not wait for it."""
        self._on_change: Callable[[], None] = lambda: None

    @property
    def end(self) -> int:
        """How many bytes were written."""
        return self._begin + len(self._data)

    def restore(self, begin: int, data: bytes) -> None:
        """Begin with what another one had kept, from the byte of this number on."""
        self._begin, self._data = begin, bytearray(data)

    def overflow_into(self, space: OverflowSpace | None) -> None:
        """Keep the bytes that leave the memory, unless some are gone already."""
        if space is not None and not self._begin:
            self._overflow = Overflow(space)

    def since(self, place: int) -> bytes:
        """Return all that is still kept from this byte on."""
        return bytes(self._data[max(place - self._begin, 0) :])

    def keep_until_taken(self, on_change: Callable[[], None]) -> None:
        """Let the process wait for ``take`` without a limit, and call back on new bytes."""
        self._taken, self._on_change = self._begin, on_change

    def stop_keeping(self) -> None:
        """Let the process go on without waiting for ``take``."""
        self._taken = None
        self._wake()

    def take(self, place: int) -> bytes:
        """Return a piece from this byte on, if there is one; the reader has all before it.

        Raises:
            ConflictError: those bytes are not kept any more.
        """
        if place < self._begin:
            raise ConflictError(
                f"{self._begin - place} bytes of output were lost with a connection"
            )
        if self._taken is not None and self._taken != place:
            self._taken = place
            self._wake()
        return bytes(self._data[place - self._begin : place - self._begin + PIECE_BYTES])

    async def write(self, data: bytes) -> None:
        """Add bytes; waits for readers that are more than half of the room behind."""
        while self._taken is not None and self.end - self._taken > AHEAD_BYTES_MAX:
            await self._wait_change()
        while self._readers and self.end - min(self._readers.values()) > self._bytes_max // 2:
            try:
                async with asyncio.timeout(STALLED_S):
                    await self._wait_change()
            except TimeoutError:
                break
        await self._keep_in_overflow(self.end + len(data) - self._bytes_max)
        self._data += data
        surplus = len(self._data) - self._bytes_max
        if surplus > 0:
            del self._data[:surplus]
            self._begin += surplus
        self._wake()
        self._on_change()

    async def _keep_in_overflow(self, until: int) -> None:
        """Save what is about to be dropped, and more, so that few writes wait for the disk."""
        if self._overflow is None or (saved := self._overflow.size_bytes) >= until:
            return
        if not await self._overflow.append(bytes(self._data[saved - self._begin :])):
            self._overflow = None

    def check_kept(self, place: int) -> None:
        """Raise OutputLostError unless everything from this byte on is kept."""
        if place < self._begin and self._overflow is None:
            raise OutputLostError(
                f"the command has written {self.end:,} bytes, and its host has kept only the last"
                f" {len(self._data):,}",
                hint="read the output while the command runs, or let it write to a file;"
                " reading again gives what is kept",
                kept_from=self._begin,
            )

    def close(self) -> None:
        """Nothing more will come."""
        self._is_closed = True
        self._wake()
        self._on_change()

    async def read(self, after: int = 0) -> AsyncGenerator[bytes, None]:
        """Everything from this byte on, then what comes, until the end.

        Raises:
            OutputLostError: the next byte is not kept any more.
        """
        reader = next(self._serial)
        place = self._readers[reader] = after
        try:
            while True:
                self.check_kept(place)
                if (offset := place - self._begin) < 0:
                    assert self._overflow is not None
                    piece = await self._overflow.read(place, PIECE_BYTES)
                else:
                    piece = bytes(self._data[offset : offset + PIECE_BYTES])
                if piece:
                    yield piece
                    place = self._readers[reader] = place + len(piece)
                    self._wake()
                elif self._is_closed:
                    return
                else:
                    await self._wait_change()
        finally:
            del self._readers[reader]
            self._wake()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _wait_change(self) -> None:
        await self._changed.wait()
