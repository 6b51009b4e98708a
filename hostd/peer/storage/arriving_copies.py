"""Gives the small files of an upload their copies while further files arrive."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping
from typing import Final, Self

from hostd.errors import Error
from hostd.ids import Digest
from hostd.peer.storage.copies import CONFIRM_AGAIN_S, Copies

ORDER_EVERY_S: Final = 0.25
"""Each order costs its holder a sync, so files that arrive faster than this go together."""


class ArrivingCopies:
    """``async with ArrivingCopies(copies) as arriving``, then ``add`` and ``finish``."""

    def __init__(self, copies: Copies) -> None:
        self._copies = copies
        self._blobs: list[Digest] = []
        self._unordered: dict[Digest, int] = {}
        """No task has got these blobs yet. The values are their sizes."""
        self._began_s = self._ordered_at_s = time.monotonic()
        self._tasks: list[asyncio.Task[list[Error]]] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def add(self, sizes: Mapping[Digest, int]) -> None:
        """Take blobs that this host has just stored, with their sizes."""
        self._blobs += sizes
        self._unordered |= sizes
        is_idle = not self._tasks or self._tasks[-1].done()
        if is_idle and time.monotonic() - self._ordered_at_s >= ORDER_EVERY_S:
            self._order_rest()

    def begin_last(self) -> None:
        """Order the copies of the last blobs, so that they travel while this host syncs."""
        self._order_rest()

    async def finish(self) -> list[Error]:
        """Wait for all copies, and return why some blobs have too few."""
        errors = [error for task in self._tasks for error in await task]
        if len(self._tasks) > 1 and time.monotonic() - self._began_s > CONFIRM_AGAIN_S:
            # This renews the grace period of the first copies, which nothing names yet.
            return await self._copies.secure(blobs=self._blobs)
        return errors

    def _order_rest(self) -> None:
        if self._unordered:
            securing = self._copies.secure_stored(self._unordered)
            self._unordered = {}
            self._ordered_at_s = time.monotonic()
            self._tasks.append(asyncio.get_running_loop().create_task(securing))
