"""Run a few requests ahead of a consumer that takes their results in order."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterable
from typing import Any, TypeVar

T = TypeVar("T")


async def in_order(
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
