"""Waits for a thread's result without overtaking what that thread has told the event loop."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future


async def in_order[T](future: Future[T] | asyncio.Future[T]) -> T:
    """Return a future's result after the callbacks that were scheduled before it had one.

    If a thread is quick, ``asyncio.wrap_future`` returns a future that is done already. Awaiting
    that gives the loop no turn, so the caller would not yet see what those callbacks change.
    """
    waiting = asyncio.wrap_future(future)
    if waiting.done():
        await asyncio.sleep(0)
    return await waiting
