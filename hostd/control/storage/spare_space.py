"""Tells the scheduler how much of this host's disk is only garbage and caches.

That takes a scan of the store, so it is done only while a request waits for more than is free.
"""

from __future__ import annotations

import asyncio
import time
from typing import Final

from hostd.clock import scaled
from hostd.errors import Error
from hostd.fs import StoreKeeper
from hostd.log import get_logger

log = get_logger(__name__)

REST_S: Final = scaled(60.0)
REST_FACTOR: Final = 20


class SpareSpace:
    """Measures what the keeper would drop for a container that writes."""

    def __init__(self, keeper: StoreKeeper) -> None:
        self._keeper = keeper
        self._is_wanted = asyncio.Event()
        self._size_bytes = 0

    def estimate(self) -> int:
        """Return the last figure, or 0 if there is no recent one, and ask for a new one."""
        self._is_wanted.set()
        return self._size_bytes

    async def run(self) -> None:
        """Measure when somebody has asked, until cancelled."""
        while True:
            await self._is_wanted.wait()
            self._is_wanted.clear()
            started_s = time.monotonic()
            try:
                self._size_bytes = (await self._keeper.collect(dry_run=True, spare=True)).bytes
            except (Error, OSError) as error:
                log.info("the size of the caches is not known", why=str(error))
            await asyncio.sleep(REST_S + REST_FACTOR * (time.monotonic() - started_s))
            self._size_bytes = 0
