"""Tells the scheduler how large the volumes of the jobs are that may go to a pool."""

from __future__ import annotations

from typing import Final

from hostd.cloud.controller.cloud_parts import SECOND_US, Parts
from hostd.scheduler.instance_fit import counted_volumes
from hostd.scheduler.request import ALL_POOLS, VolumeUse

FRESH_US: Final = 60 * SECOND_US
"""A size is read again after this time, or forgotten if no job waits for the volume."""


class VolumeSizes:
    """Belongs to one leader."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._known: dict[VolumeUse, tuple[int, int]] = {}
        """The size of each volume, and until when that counts as fresh."""

    async def refresh(self) -> None:
        """Read the sizes that are missing or old."""
        allocator, now_us = self._parts.allocator, self._parts.clock.monotonic_us()
        wanted = {
            volume
            for request in allocator.queue
            if request.volumes and ALL_POOLS not in request.constraints.avoided
            for volume in counted_volumes(request)
        }
        known = {key: each for key, each in self._known.items() if each[1] > now_us}
        for volume in sorted(wanted - known.keys()):
            known[volume] = await self._parts.lab.volume_bytes(volume), now_us + FRESH_US
        self._known = known
        allocator.set_volume_bytes({key: size for key, (size, _) in known.items()})
