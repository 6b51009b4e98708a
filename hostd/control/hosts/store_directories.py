"""What ``doctor`` says about the directories of ``fs.directories``."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from hostd.config import Config
from hostd.errors import ConfigError
from hostd.fs.disks.roster import STORE, Entry, read_roster
from hostd.model import DoctorCheck

_ID = "store_directory"
_ABSENT = "the blobs that it held count as absent, and are fetched from other hosts that have them"


def check_store_directories(config: Config) -> list[DoctorCheck]:
    """Return a finding for each added directory. Blocks."""
    listed = config.fs.directory_list()
    try:
        roster = read_roster(config.data_dir / "cas")
        devices = {config.data_dir.stat().st_dev: config.data_dir} if roster.entries else {}
    except (ConfigError, OSError) as error:
        return [DoctorCheck(id=_ID, status="warn", found=str(error))] if listed else []
    checks, roots = [], roster.roots()
    for path in dict.fromkeys([*listed, *map(Path, roster.entries)]):
        entry, store = roster.entries.get(str(path)), path.resolve() / STORE
        if entry is None:
            found = f"{path} is not in use yet" if path.is_dir() else f"{path} does not exist"
            fix = "hostd takes an existing directory into use when it starts"
            checks.append(DoctorCheck(id=_ID, status="warn", found=found, fix=fix))
            continue
        if entry.is_used and not (store in roots and os.access(store / "objects", os.W_OK)):
            problem = "was unmounted, emptied or made read-only after hostd started"
            entry = Entry(is_used=False, problem=problem, fix="repair it and restart hostd")
        if entry.problem:
            checks.append(
                DoctorCheck(
                    id=_ID,
                    status="fail" if path in listed and not entry.is_used else "warn",
                    found=f"{path} {entry.problem}",
                    why=_ABSENT,
                    fix=entry.fix,
                )
            )
        else:
            checks.append(_room_of(path, devices.setdefault(store.stat().st_dev, path)))
    return checks


def _room_of(path: Path, first_on_its_disk: Path) -> DoctorCheck:
    if first_on_its_disk != path:
        return DoctorCheck(
            id=_ID,
            status="warn",
            found=f"{path} is on the same file system as {first_on_its_disk}",
            why="it adds no room, and gets no new blobs",
            fix="mount its disk and restart hostd",
        )
    disk = shutil.disk_usage(path)
    found = f"{disk.free / 2**30:.1f} GiB free ({disk.free / (disk.total or 1):.0%}) below {path}"
    return DoctorCheck(id=_ID, status="ok", found=found)
