"""Run blocking work on a descriptor that the caller closes afterwards."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from concurrent.futures import Executor


async def run_to_end[T](threads: Executor, call: Callable[[], T]) -> T:
    """Call a function in a thread. A caller that is cancelled waits until the call has ended."""
    future = asyncio.get_running_loop().run_in_executor(threads, call)
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        while not future.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait([future])
        future.exception()
        raise
