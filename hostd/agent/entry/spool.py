"""What a process wrote on one stream, kept so that clients can read it when they like.

Bytes are numbered from 0. The journal's ring has the last ``BYTES_MAX``, whoever reads or not: a
process that nobody reads must not stop. While somebody does read, nothing is lost for them: the
process is made to wait instead, as a pipe would. With an ``Overflow``, earlier bytes are kept too
while they fit, and a long stream leaves the memory when it has ended.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncGenerator, Callable

from hostd.agent.entry.journal import BYTES_MAX, Ring
from hostd.agent.entry.overflow import Overflow
from hostd.errors import ConflictError, OutputLostError
from hostd.runtime.streams import CHUNK_BYTES

PIECE_BYTES = 256 * 1024
AHEAD_BYTES_MAX = 256 * 1024
"""How far a process may be ahead of ``take``. The rest of the spool is for the bytes that were on
their way to the client when a connection broke."""
SHORT_BYTES_MAX = 64 * 1024
"""An ended stream of this size stays in memory."""
STALLED_S = 60.0
"""How long a process waits for a reader that takes nothing; then it loses bytes."""


class Tail:
    """The last bytes of a stream that has ended, in the place of its ring."""

    def __init__(self, end: int, data: bytes = b"") -> None:
        self.begin = end - len(data)
        self.end = end
        self._data = data

    def read(self, place: int, count: int) -> bytes:
        """Return up to so many bytes from this one on, which must be kept."""
        return self._data[place - self.begin : place - self.begin + count]


class Spool:
    """The readers of one stream. Everything runs on the event loop."""

    def __init__(self, memory: Ring | Tail, overflow: Overflow | None = None) -> None:
        self._memory = memory
        self._overflow = overflow
        """Has all bytes before those in memory, and maybe some more."""
        if overflow is not None and overflow.size_bytes < memory.begin:
            self._discard_overflow()
        self.is_read = False
        """A client has got all of it."""
        self.on_read: Callable[[], None] = lambda: None
        self._is_freed = False
        self._changed = asyncio.Event()
        self._serial = itertools.count()
        self._readers: dict[int, int] = {}
        """Where each reader is."""
        self._waits_for_readers = True
        self._taken: int | None = None
        """Where ``take`` was called last; None: the process does not wait for it."""
        self._on_change: Callable[[], None] = lambda: None

    @property
    def end(self) -> int:
        """How many bytes were written."""
        return self._memory.end

    @property
    def memory_bytes(self) -> int:
        """How many of them are kept in memory."""
        return self._memory.end - self._memory.begin

    @property
    def disk_bytes(self) -> int:
        """How many of them are kept on the disk."""
        return 0 if self._overflow is None else self._overflow.size_bytes

    @property
    def has_readers(self) -> bool:
        """Whether a client is reading it."""
        return bool(self._readers)

    def since(self, place: int) -> bytes:
        """Return all that is in memory from this byte on."""
        return self._memory.read(max(place, self._memory.begin), BYTES_MAX)

    def keep_until_taken(self, on_change: Callable[[], None]) -> None:
        """Let the process wait for ``take`` without a limit, and call back on new bytes."""
        self._taken, self._on_change = self._memory.begin, on_change

    def stop_waiting(self) -> None:
        """Wait for no reader any more. The rest of a killed process's output fits the ring."""
        self._taken = None
        self._waits_for_readers = False
        self._wake()

    def take(self, place: int) -> bytes:
        """Return a piece from this byte on, if there is one; the reader has all before it.

        Raises:
            ConflictError: those bytes are not kept any more.
        """
        if place < self._memory.begin:
            raise ConflictError(
                f"{self._memory.begin - place} bytes of output were lost with a connection"
            )
        if self._taken is not None and self._taken != place:
            self._taken = place
            self._wake()
        return self._memory.read(place, PIECE_BYTES)

    async def advance(self) -> None:
        """Show the ring's new bytes to the readers, and wait until the next piece may follow."""
        self._wake()
        self._on_change()
        while self._taken is not None and self.end - self._taken > AHEAD_BYTES_MAX:
            await self._wait_change()
        while self._waits_for_readers and self._slowest_reader() < self.end - BYTES_MAX // 2:
            try:
                async with asyncio.timeout(STALLED_S):
                    await self._wait_change()
            except TimeoutError:
                break
        if self.disk_bytes < self.end + CHUNK_BYTES - BYTES_MAX:
            await self.save()

    def _slowest_reader(self) -> int:
        return min(self._readers.values(), default=self.end)

    async def save(self) -> None:
        """Write to the overflow what it lacks, unless the stream is short."""
        if self._overflow is None or self.end <= max(SHORT_BYTES_MAX, self.disk_bytes):
            return
        if not await self._overflow.append(self.since(self.disk_bytes)):
            self._discard_overflow()

    def close(self) -> None:
        """Nothing more will come. The ring is not used after this."""
        self._memory = Tail(self.end, b"" if self.disk_bytes >= self.end else self.since(0))
        self._wake()
        self._on_change()

    def free(self) -> None:
        """Give up all bytes of a stream that has ended."""
        self._is_freed = self.is_read
        self._memory = Tail(self.end)
        self._discard_overflow()

    def _discard_overflow(self) -> None:
        if self._overflow is not None:
            self._overflow.discard()
            self._overflow = None

    def check_kept(self, place: int) -> None:
        """Raise OutputLostError unless everything from this byte on is kept."""
        if place >= self._memory.begin or self._overflow is not None:
            return
        if self._is_freed:
            raise OutputLostError(
                f"the command's {self.end:,} bytes were read already, and its host has freed them",
                hint="keep what the first read returns",
                kept_from=self.end,
            )
        raise OutputLostError(
            f"the command has written {self.end:,} bytes, and its host has kept only the last"
            f" {self.memory_bytes:,}",
            hint="read the output while the command runs, or let it write to a file;"
            " reading again gives what is kept",
            kept_from=self._memory.begin,
        )

    async def read(self, after: int = 0) -> AsyncGenerator[bytes]:
        """Everything from this byte on, then what comes, until the end.

        Raises:
            OutputLostError: the next byte is not kept any more.
        """
        reader = next(self._serial)
        place = self._readers[reader] = after
        try:
            while True:
                self.check_kept(place)
                if place < self._memory.begin:
                    assert self._overflow is not None
                    piece = await self._overflow.read(place, PIECE_BYTES)
                else:
                    piece = self._memory.read(place, PIECE_BYTES)
                if piece:
                    yield piece
                    place = self._readers[reader] = place + len(piece)
                    self._wake()
                elif isinstance(self._memory, Tail):
                    break
                else:
                    await self._wait_change()
        finally:
            del self._readers[reader]
            self._wake()
        self.is_read = True
        self.on_read()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def _wait_change(self) -> None:
        await self._changed.wait()
