"""Takes and renews the leases of readers (``store/files/read_leases.py``)."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

from hostd.clock import Clock
from hostd.errors import Error
from hostd.log import get_logger
from hostd.store import Store
from hostd.store.files.read_leases import DropExpiredReadLeases, RenewReadLease

log = get_logger(__name__)

LEASE_US = 3_600 * 1_000_000
"""A reader may pause for this long."""
RENEW_EVERY_S = 600.0
"""A lease is written this much longer, so most reads need not write to the state."""


class Lease(NamedTuple):
    """A volume or job, the name of one of its versions, and that version's images."""

    subject: str
    name: str
    content: str


@dataclass(frozen=True)
class Leases:
    """Keeps what clients are reading."""

    store: Store
    clock: Clock

    async def renew(self, lease: Lease) -> bool:
        """Make a lease last for another hour, and return whether the state has it.

        A read must also work when the state cannot be written.
        """
        now_us = self.clock.wall_us()
        known = await self.store.read_leases.find(lease.subject, lease.name)
        if known is not None and known.expires_at_us >= now_us + LEASE_US:
            return True
        expires_at_us = now_us + LEASE_US + int(RENEW_EVERY_S * 1e6)
        command = RenewReadLease(at_us=now_us, expires_at_us=expires_at_us, **lease._asdict())
        try:
            await self.store.propose(command)
        except Error as error:
            log.warning("a read lease is not renewed", subject=lease.subject, why=str(error))
            return known is not None
        return True

    async def revoke(self, subject: str, is_purged: Callable[[str], bool]) -> None:
        """End the leases whose content has been purged, so that nobody reads it through them."""
        found = await self.store.read_leases.of(subject)
        ended = [Lease(subject, name, text) for name, text in found.items() if is_purged(text)]
        for lease in ended:
            await self.store.propose(
                RenewReadLease(at_us=self.clock.wall_us(), expires_at_us=0, **lease._asdict())
            )
        if ended:
            await self.store.propose(DropExpiredReadLeases(at_us=1))  # No other lease is that old.

    async def during[T](self, lease: Lease, send: Callable[[], Awaitable[T]]) -> T:
        """Keep a lease for as long as an answer is being sent."""
        await self.renew(lease)
        try:
            async with asyncio.TaskGroup() as tasks:
                renewing = tasks.create_task(self._keep_renewing(lease))
                answer = await send()
                renewing.cancel()
        except ExceptionGroup as group:
            raise group.exceptions[0] from None
        return answer

    async def _keep_renewing(self, lease: Lease) -> None:
        while True:
            await asyncio.sleep(RENEW_EVERY_S)
            await self.renew(lease)
