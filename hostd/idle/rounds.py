"""The daemon's loop that gives back idle threads, unused cache entries and free memory."""

from __future__ import annotations

import asyncio
import itertools
import time
from typing import Final

from hostd.idle.caches import expire_unused_entries
from hostd.idle.heap import Garbage
from hostd.idle.threads import end_idle_threads
from hostd.linux import libc

ROUND_S: Final = 5.0
CACHE_ROUNDS: Final = 5
"""Caches expire in every so many rounds, so an unused entry stays for 25 to 50 seconds."""
QUIET_SHARE: Final = 0.1
"""The daemon is quiet if it has used less than this part of a core since the last round."""


async def give_back() -> None:
    """Run until cancelled. A busy daemon keeps its threads and its free memory for further work."""
    garbage = Garbage()
    for number in itertools.count(1):
        before_s = time.process_time()
        await asyncio.sleep(ROUND_S)
        is_quiet = time.process_time() - before_s < QUIET_SHARE * ROUND_S
        expires = number % CACHE_ROUNDS == 0
        if expires:
            expire_unused_entries()
        if is_quiet:
            garbage.collect_if_grown()
        if is_quiet or expires:
            await asyncio.to_thread(libc.return_free_memory)
            end_idle_threads()
