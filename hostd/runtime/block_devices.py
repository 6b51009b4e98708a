"""Reads from sysfs what the kernel knows of the disk below a file system, without touching it."""

from __future__ import annotations

import os
from pathlib import Path

SYSFS = Path("/sys")


class BlockDevice:
    """The device with a file's ``st_dev``. NFS, ZFS and Btrfs have none, and answer False."""

    def __init__(self, number: int, sysfs: Path = SYSFS) -> None:
        self._sysfs = sysfs
        self._directory = sysfs / f"dev/block/{os.major(number)}:{os.minor(number)}"

    def is_rotational(self) -> bool:
        """Return whether it lies on a disk with a motor."""
        return any(_read(each / "queue/rotational") == "1" for each in _disks(self._directory))

    def has_requests_in_flight(self) -> bool:
        """Return whether it is busy at this moment, which a stalled disk always is."""
        return any(map(int, _read(self._directory / "inflight").split()))

    def disks_that_ignore_weights(self) -> list[str]:
        """Return the names of its disks that have neither the BFQ scheduler nor iocost."""
        lines = _read(self._sysfs / "fs/cgroup/io.cost.qos").splitlines()
        with_iocost = {line.split()[0] for line in lines if "enable=1" in line}
        return [
            each.name
            for each in _disks(self._directory)
            if "[bfq]" not in _read(each / "queue/scheduler")
            and _read(each / "dev") not in with_iocost
        ]


def _disks(directory: Path) -> list[Path]:
    """Return the whole disks below a partition, a logical volume or a RAID."""
    directory = directory.resolve()
    if (directory / "partition").exists():
        directory = directory.parent
    if members := sorted(directory.glob("slaves/*")):
        return [disk for member in members for disk in _disks(member)]
    return [directory] if (directory / "device").exists() else []


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except OSError:  # This kernel or this kind of device lacks the file.
        return ""
