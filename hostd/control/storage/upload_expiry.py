"""Deletes the records of uploads that are no longer needed.

The replicated state has a row for each uploaded file, which maps the client's SHA-256 to the blob.
Once the file is in a volume or a job, the row only saves a client from sending it again. For a
large file that is worth a row for as long as the blob exists. The row of a small file goes when no
client has asked for it for a week. A missing row gives nobody a right: the content counts as
absent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Container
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
PAGE_ROWS: Final = 5_000
SMALL_BYTES: Final = 256 << 10
"""The record of a larger file takes less than a thousandth of its size."""


@dataclass(frozen=True)
class UploadExpiry:
    """Keeps the table of uploads from growing with every file that was ever sent."""

    store: Store
    clock: Clock
    locate: Callable[[set[Digest]], Awaitable[set[Digest]]]
    """Returns those of the blobs that exist somewhere in the lab."""
    used: Container[Digest]
    """The blobs that clients have lately asked this host for."""

    async def expire_uploads(self) -> None:
        """Delete the useless records once a day, until cancelled. It runs on the leader."""
        await asyncio.sleep(FIRST_AFTER_S)
        # An earlier leader may have told a client, which still uploads, not to send some files.
        with_small = False
        while True:
            try:
                await self.expire_once(with_small=with_small)
            except Error as error:  # The disk is full, or the lead is lost.
                log.warning("records of old uploads stay for now", why=str(error))
            await asyncio.sleep(EVERY_S)
            with_small = True

    async def expire_once(self, *, with_small: bool = True) -> int:
        """Delete the old records of small unused files and of lost blobs, and return their number.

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
            small = {each for each in unnamed if with_small and page[each] < SMALL_BYTES}
            idle = {each for each in small if each not in self.used}
            sought = unnamed - idle
            absent = sought - await self.locate(sought)
            if absent or idle:
                # The search takes time, and a client may have sent or used one of these meanwhile.
                still_old = await old_uploads(before_us, after=after, limit=PAGE_ROWS)
                idle = {each for each in idle if each not in self.used}
                gone = (absent | idle).intersection(still_old)
                await self.store.propose(
                    ForgetUploads(digests=tuple(sorted(gone)), at_us=self.clock.wall_us())
                )
                count += len(gone)
            after = max(page)
        if count:
            log.info("records of old uploads deleted", count=count)
        return count
