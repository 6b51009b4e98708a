"""Decides when a probe rests, so that an idle disk can spin down and an automount can expire."""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from hostd.clock import Clock
from hostd.fs.disks.directory import StoreDirectory
from hostd.fs.mounting import MountEntry
from hostd.runtime.block_devices import BlockDevice

REST_AFTER_S: Final = 120.0
"""An added disk is probed for this long after hostd's last write to it."""


class DiskActivity:
    """Watches the use of one added disk. Only the thread of that disk's probe calls it."""

    def __init__(self, directory: StoreDirectory, device: BlockDevice, clock: Clock) -> None:
        self._directory = directory
        self._device = device
        self._clock = clock
        self._is_rotational = device.is_rotational()
        self._writes = directory.writes
        self._used_at_us = clock.monotonic_us()

    def may_rest(self) -> bool:
        """Return whether a probe would be all that keeps the disk spinning."""
        now_us = self._clock.monotonic_us()
        if self._directory.writes != self._writes or self._directory.calls.is_silent:
            self._writes = self._directory.writes
            self._used_at_us = now_us
        if not self._is_rotational or now_us - self._used_at_us < REST_AFTER_S * 1e6:
            return False
        # A write that stalls is never counted above, but it stays in flight.
        return not self._device.has_requests_in_flight()


def is_automounted(real_path: Path, mounts: Iterable[MountEntry]) -> bool:
    """Return whether a look at a path without links would keep an automount from expiring."""
    return any(each.fstype == "autofs" and real_path.is_relative_to(each.path) for each in mounts)
