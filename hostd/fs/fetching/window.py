"""Run a few requests ahead of a consumer that takes their results in order."""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from typing import Any


async def in_order[T](
    read: Callable[[int], Coroutine[Any, Any, T]], numbers: Iterable[int], window: int
) -> AsyncGenerator[T]:
    """Yield the result for each number. Closing the generator cancels the reads under way.

    The window starts at one and grows with each result, so that a short read wastes little.
    """
    loop = asyncio.get_running_loop()
    running: deque[asyncio.Task[T]] = deque()  # A generator cannot hold a TaskGroup.
    width = 1
    try:
        for number in numbers:
            running.append(loop.create_task(read(number)))
            if len(running) >= width:
                yield await running.popleft()
                width = min(width + 1, window)
        while running:
            yield await running.popleft()
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)


async def buffered(parts: AsyncGenerator[bytes], bytes_max: int) -> AsyncGenerator[bytes]:
    """Yield the same parts, and go on reading them while the consumer is busy.

    The reading pauses while ``bytes_max`` wait. An error is raised after the parts before it.
    """
    waiting: asyncio.Queue[bytes | None] = asyncio.Queue()
    has_room = asyncio.Event()
    size = 0

    async def read() -> None:
        nonlocal size
        try:
            async with contextlib.aclosing(parts):
                async for part in parts:
                    waiting.put_nowait(part)
                    size += len(part)
                    if size >= bytes_max:
                        has_room.clear()
                        await has_room.wait()
        finally:
            waiting.put_nowait(None)

    reading = asyncio.get_running_loop().create_task(read())
    try:
        while (part := await waiting.get()) is not None:
            size -= len(part)
            if size < bytes_max:
                has_room.set()
            yield part
        await reading
    finally:
        reading.cancel()
        await asyncio.gather(reading, return_exceptions=True)
