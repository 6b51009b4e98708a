"""Notifies the admins of pools that need them, and lets a refused pool try again by itself."""

from __future__ import annotations

from typing import Final

from hostd.clock import scaled
from hostd.cloud.controller.cloud_listing import Listings
from hostd.cloud.controller.cloud_parts import SECOND_US, Parts
from hostd.store.cloud.cloud_records import PoolRow

RETRY_AFTER_S: Final = 3_600.0
"""A refused launch costs nothing, and no list has all the refusals that pass by themselves."""
UNLISTED_S: Final = scaled(600.0)
"""An outage of the cloud that ends within this time is not worth a message."""
STUCK_US: Final = 600 * SECOND_US
"""An instance that has not ended so long after it was terminated needs an admin."""


class Troubles:
    """Works from the rows, so that the next leader notifies of what this one could not."""

    def __init__(self, parts: Parts, listings: Listings) -> None:
        self._parts = parts
        self._listings = listings
        self._since_us: dict[str, dict[str, int]] = {}
        """By pool and kind of trouble: when this leader first saw it."""
        self._notified: set[tuple[str, str, int]] = set()

    async def check(self, name: str) -> None:
        """Notify of a pool's new troubles, and end a pause that a refusal has caused."""
        parts = self._parts
        if (row := parts.books.pools.get(name)) is None:
            return
        now_us, before = parts.clock.monotonic_us(), self._since_us.get(name, {})
        texts = self._texts(row)
        since_us = self._since_us[name] = {kind: before.get(kind, now_us) for kind in texts}
        for kind, text in texts.items():
            wait_s = UNLISTED_S if kind == "unlisted" else 0
            key = name, kind, since_us[kind]
            if key not in self._notified and now_us >= since_us[kind] + wait_s * 1e6:
                await parts.lab.alert(name, kind, text)
                self._notified.add(key)
        is_refused = row.is_refused and not row.removed_at_us
        if is_refused and now_us >= since_us["paused"] + RETRY_AFTER_S * 1e6:
            await parts.books.resume(name, row.pause_reason)
            del since_us["paused"]
            parts.lab.event(f"Resume pool {name}: it tries again after a refusal", name)

    def _texts(self, row: PoolRow) -> dict[str, str]:
        name, now_us, texts = row.pool.name, self._parts.clock.wall_us(), {}
        if row.pause_reason:
            texts["paused"] = f"pool {name} is paused: {row.pause_reason}"
        if failure := self._listings.failures.get(name):
            texts["unlisted"] = f"the instances of pool {name} cannot be listed: {failure}"
        for launch in self._parts.books.of_pool(name):
            if launch.phase == "terminating" and now_us - launch.phases[-1].at_us > STUCK_US:
                texts["stuck"] = (
                    f"instance {launch.id} of pool {name} does not end, and may still cost"
                    f" ${launch.request.offer.price:g} an hour"
                )
        return texts
