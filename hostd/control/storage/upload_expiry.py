"""Deletes the records of uploads whose content is gone.

The replicated state has a row for each uploaded file, which maps the client's SHA-256 to the blob.
The row is useful for as long as the blob exists, because a client then need not send it again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

from hostd.clock import Clock, scaled
from hostd.control.storage.holdings import UPLOADS_KEPT_US
from hostd.errors import Error
from hostd.ids import Digest
from hostd.log import get_logger
from hostd.store import ForgetUploads, Store

log = get_logger(__name__)

FIRST_AFTER_S: Final = scaled(3_600.0)
EVERY_S: Final = 24 * 3_600.0
PAGE_ROWS: Final = 2_000


@dataclass(frozen=True)
class UploadExpiry:
    """Keeps the table of uploads from growing with every file that was ever sent."""

    store: Store
    clock: Clock
    locate: Callable[[set[Digest]], Awaitable[set[Digest]]]
    """Returns those of the blobs that exist somewhere in the lab."""

    async def expire_uploads(self) -> None:
        """Delete the useless records once a day, until cancelled. It runs on the leader."""
        await asyncio.sleep(FIRST_AFTER_S)
        while True:
            try:
                await self.expire_once()
            except Error as error:  # The disk is full, or the lead is lost.
                log.warning("records of old uploads stay for now", why=str(error))
            await asyncio.sleep(EVERY_S)

    async def expire_once(self) -> int:
        """Delete the old records whose blob is nowhere, and return how many blobs that were.

        A blob on a host that does not answer counts as gone, which at worst makes a client send it
        again. The record stays if the state names it, because nobody would send that blob again.
        """
        now_us = self.clock.wall_us()
        before_us = now_us - UPLOADS_KEPT_US
        named = (await self.store.mentions.all(uploads_since_us=now_us)).blobs
        old_uploads = self.store.images.old_uploads
        count, after = 0, ""
        while page := await old_uploads(before_us, after=after, limit=PAGE_ROWS):
            unnamed = set(page) - named
            if absent := unnamed - await self.locate(unnamed):
                # The search takes time, and a client may have sent one of these meanwhile.
                gone = absent.intersection(
                    await old_uploads(before_us, after=after, limit=PAGE_ROWS)
                )
                await self.store.propose(
                    ForgetUploads(digests=tuple(sorted(gone)), at_us=self.clock.wall_us())
                )
                count += len(gone)
            after = page[-1]
        if count:
            log.info("records of uploads whose content is gone deleted", count=count)
        return count
