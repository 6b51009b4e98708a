"""The checks of ``hostd doctor`` that concern the choice and the settings of the data disk."""

from __future__ import annotations

import shutil
from collections.abc import Iterable
from pathlib import Path

from hostd.config import Config
from hostd.fs import mounting
from hostd.fs.mounting import MountEntry
from hostd.model import DoctorCheck
from hostd.runtime.block_devices import BlockDevice

LOCAL_FILE_SYSTEMS = ("ext4", "xfs", "btrfs", "zfs")
"""Other kinds may be on the network, where a question about free space can hang."""
LARGER_FACTOR = 2
"""Another disk is worth a warning if it has this many times the free space of hostd's disks."""


def check_unused_disk(config: Config, mounts: Iterable[MountEntry] | None = None) -> DoctorCheck:
    """Warn if all data goes to the system's disk, although another one has much more room."""
    place = _existing(config.data_dir)
    local = [
        each.path
        for each in (mounting.mount_entries() if mounts is None else mounts)
        if each.fstype in LOCAL_FILE_SYSTEMS and "ro" not in each.options.split(",")
    ]
    system = {Path(each).stat().st_dev for each in ("/", "/var")}
    if place.stat().st_dev not in system or config.fs.directory_list():
        return DoctorCheck(id="data_disk", status="ok", found="hostd has a disk for its data")
    own_bytes = _free_bytes(place)
    largest = max(local, key=_free_bytes, default=place)
    if _free_bytes(largest) <= LARGER_FACTOR * own_bytes:
        return DoctorCheck(id="data_disk", status="ok", found="no other disk has much more room")
    return DoctorCheck(
        id="data_disk",
        status="warn",
        found=f"the data is on the system's disk, with {own_bytes / 2**30:.0f} GiB free,"
        f" while {largest} has {_free_bytes(largest) / 2**30:.0f} GiB free",
        why="images and checkpoints will fill the system's disk",
        fix=f"move data_dir to {largest / 'hostd'}, or add {largest} to fs.directories"
        " (docs/admin/plan-storage.md)",
    )


def check_disk_weight(config: Config) -> DoctorCheck:
    """Say whether the service's ``IOWeight`` has any effect on the data disk."""
    disks = BlockDevice(_existing(config.data_dir).stat().st_dev).disks_that_ignore_weights()
    if not disks:
        return DoctorCheck(id="disk_weight", status="ok", found="no disk is known to ignore it")
    return DoctorCheck(
        id="disk_weight",
        status="info",
        found=f"neither the bfq scheduler nor iocost is on for {', '.join(disks)}",
        why="the service's IOWeight has no effect there, so heavy writers can delay the daemon",
        fix="give the state a disk of its own, or choose bfq (docs/reference/host-failures.md)",
    )


def _existing(path: Path) -> Path:
    return next(each for each in (path, *path.parents) if each.exists())


def _free_bytes(path: Path) -> int:
    try:
        return shutil.disk_usage(path).free if path.is_dir() else 0
    except OSError:  # It was unmounted meanwhile, or is closed to this user.
        return 0
