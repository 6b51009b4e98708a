"""Waits for a step to end even if its caller is cancelled, so that its work can be undone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable


async def finish_in_thread[T](step: Callable[[], T]) -> T:
    """Run a blocking step in a thread, and return its result."""
    return await finish(asyncio.get_running_loop().run_in_executor(None, step))


async def finish[T](work: asyncio.Future[T], *, patience_s: float | None = None) -> T:
    """Return the result of work. A cancellation waits for the work, at most for ``patience_s``."""
    try:
        return await asyncio.shield(work)
    except asyncio.CancelledError:
        await asyncio.wait({work}, timeout=patience_s)
        raise
