"""Bytes that come on the event loop and are worked on in a thread, without a copy on disk between.

The thread may block; the loop never does. A few pieces are under way, so a fast side waits for a
slow one.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

PIECES_MAX = 8
"""Under way at one time; a piece has up to 1 MiB."""


class _Pipe:
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._pieces: deque[bytes | None] = deque()
        self._changed = threading.Condition()
        self._has_room = asyncio.Event()
        self._failure: BaseException | None = None
        self._is_closed = False

    async def put(self, piece: bytes | None) -> None:
        """Hand a piece over; None: it was the last one."""
        while len(self._pieces) >= PIECES_MAX and not self._is_closed:
            self._has_room.clear()
            if len(self._pieces) >= PIECES_MAX and not self._is_closed:
                await self._has_room.wait()
        with self._changed:
            self._pieces.append(piece)
            self._changed.notify()

    def fail(self, error: BaseException) -> None:
        """The reader gets this error instead of more pieces."""
        with self._changed:
            self._failure = error
            self._changed.notify()

    def read(self) -> Iterator[bytes]:
        """The pieces, in the thread."""
        while True:
            with self._changed:
                while not self._pieces and self._failure is None:
                    self._changed.wait()
                if self._failure is not None:
                    raise self._failure
                piece = self._pieces.popleft()
            self._wake()
            if piece is None:
                return
            yield piece

    def close(self) -> None:
        """The reader wants no more."""
        self._is_closed = True
        self._wake()

    def _wake(self) -> None:
        self._loop.call_soon_threadsafe(self._has_room.set)


class _Ended(Exception):
    """The side that writes has gone."""


async def consume[T](
    pieces: AsyncIterator[bytes], work: Callable[[Iterator[bytes]], T], threads: ThreadPoolExecutor
) -> T:
    """What ``work`` makes of the pieces, in a thread; errors of both sides are raised here.

    The threads must be for this alone: a pool whose threads all wait for pieces that other work in
    the same pool would bring never goes on.
    """
    pipe = _Pipe()

    def run() -> T:
        try:
            return work(pipe.read())
        finally:
            pipe.close()

    job = asyncio.get_running_loop().run_in_executor(threads, run)
    try:
        async for piece in pieces:
            if job.done():
                break
            await pipe.put(piece)
        await pipe.put(None)
    except BaseException as error:
        pipe.fail(_Ended())
        # The thread works in the store: it must have ended before anybody goes on.
        await asyncio.wait([job])
        failure = None if job.cancelled() else job.exception()
        if failure is not None and not isinstance(failure, _Ended):
            raise failure from error
        raise
    return await job


async def produce(
    make: Callable[[], Iterator[bytes]], threads: ThreadPoolExecutor
) -> AsyncGenerator[bytes]:
    """Pieces that a generator makes in a thread, one ahead of the reader."""
    loop = asyncio.get_running_loop()
    source = make()
    coming = loop.run_in_executor(threads, next, source, None)
    try:
        while (piece := await coming) is not None:
            coming = loop.run_in_executor(threads, next, source, None)
            yield piece
    finally:
        await asyncio.wait([coming])
        if not coming.cancelled():
            coming.exception()
        source.close()  # type: ignore[attr-defined]  # what is given is a generator
