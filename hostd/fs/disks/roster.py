"""Which added directories belong to a store, and what was wrong with them at the last start.

    <data_dir>/cas/directories.json   the roster, which every process that opens the store reads
    <directory>/hostd-store/owner     the id of the store whose blobs lie beside it

An empty mount point looks like an emptied disk. The roster remembers each directory's mount point
to tell the two apart, so that the store never fills the disk below a missing one.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import ConfigError
from hostd.fs.disks.directory import OWNER, StoreDirectory
from hostd.fs.durable import storage_errors, sync_directory
from hostd.fs.mounting import fstab_points, mount_entries
from hostd.log import get_logger

log = get_logger(__name__)

STORE: Final = "hostd-store"
"""hostd touches nothing else in an added directory."""
_ROSTER: Final = "directories.json"
_RESTORE: Final = "mount or make it and restart hostd, or take it out of fs.directories"
_CHECK: Final = "hostctl cluster check shows whether anything is lost"


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One added directory."""

    is_used: bool
    mount_point: str = ""
    """Where its file system was mounted when it was last used; empty if it never was."""
    problem: str = ""
    """A sentence that lacks the directory as its subject."""
    fix: str = ""


class Roster(msgspec.Struct, frozen=True, kw_only=True):
    """The added directories of one store, by path."""

    store_id: str = ""
    entries: dict[str, Entry] = {}

    def roots(self) -> list[Path]:
        """Return the stores in the directories that are in use and still there."""
        used = (Path(path) for path, entry in self.entries.items() if entry.is_used)
        return [path.resolve() / STORE for path in used if _owner_of(path) == self.store_id]


def read_roster(root: Path) -> Roster:
    """Return the roster of the store at ``root``; ConfigError if it is damaged."""
    try:
        return msgspec.json.decode((root / _ROSTER).read_bytes(), type=Roster)
    except FileNotFoundError:
        return Roster()
    except msgspec.MsgspecError as error:
        raise ConfigError(
            f"{root / _ROSTER} is damaged: {error}",
            hint=f"delete it, and the file {STORE}/{OWNER} in each of fs.directories",
        ) from None


def attach(root: Path, directories: Sequence[Path], fstab: Path = Path("/etc/fstab")) -> Roster:
    """Make these the added directories of the store at ``root``, before the store is opened."""
    old = read_roster(root)
    if not directories and not old.entries:
        return old
    if not old.store_id:  # The id is on disk before any directory names it.
        old = Roster(store_id=os.urandom(16).hex())
        _write(root / _ROSTER, msgspec.json.encode(old))
    entries: dict[str, Entry] = {}
    for path in dict.fromkeys(directories):
        before = old.entries.get(str(path), Entry(is_used=False))
        used = [Path(each) for each, entry in entries.items() if entry.is_used]
        try:
            obstacle = _obstacle(path, before, old.store_id, used, fstab)
            if obstacle is None:
                entries[str(path)] = _prepare(path, before, old.store_id)
                continue
        except OSError as error:
            obstacle = (
                f"cannot be used: {error.strerror}",
                "it needs a writable file system with hard links; repair it and restart hostd",
            )
        entries[str(path)] = msgspec.structs.replace(
            before, is_used=False, problem=obstacle[0], fix=obstacle[1]
        )
    for name, entry in old.entries.items():
        if name not in entries and entry.is_used:
            problem = "was taken out of fs.directories"
            entries[name] = Entry(is_used=False, problem=problem, fix=_CHECK)
    if (new := Roster(store_id=old.store_id, entries=entries)) != old:
        with storage_errors():
            _write(root / _ROSTER, msgspec.json.encode(new))
    for name, entry in entries.items():
        if entry.problem:
            why = f"{name} {entry.problem}"
            log.error("the blobs of a store directory count as absent", why=why, fix=entry.fix)
    return new


def _obstacle(
    path: Path, before: Entry, store_id: str, used: Sequence[Path], fstab: Path
) -> tuple[str, str] | None:
    """Return why a directory must not be used, and the fix."""
    owner = _owner_of(path)
    if owner is None and (absent := absent_mounts(path, fstab, before.mount_point)):
        return f"is on {min(absent)}, which is not mounted", _RESTORE
    if not path.is_dir():
        return "is no directory" if path.exists() else "does not exist", _RESTORE
    if owner not in (None, store_id):
        return (
            "belongs to the store of another host",
            f"if that host is gone for good, delete {path / STORE / OWNER} and restart hostd",
        )
    if (path / STORE).is_symlink() or (
        (path / STORE).exists() and (path / STORE).stat().st_uid != os.geteuid()
    ):
        return f"has a {STORE} that hostd has not made", "remove that and restart hostd"
    for other in used:
        if path.samefile(other):
            return f"is the same directory as {other}", "take it out of fs.directories"
    return None


def _prepare(path: Path, before: Entry, store_id: str) -> Entry:
    was_emptied = bool(before.mount_point) and not (path / STORE / "objects/00").is_dir()
    with contextlib.closing(StoreDirectory(path / STORE, may_fail=True).scratch) as scratch:
        Path(trial := scratch.name()).touch()
        os.link(trial, scratch.name())
    if _owner_of(path) is None:
        _write(path / STORE / OWNER, store_id.encode())
        sync_directory(str(path))
    point = str(max(each for each in _mount_points() if path.resolve().is_relative_to(each)))
    if was_emptied:
        return Entry(is_used=True, mount_point=point, problem="was found empty", fix=_CHECK)
    return Entry(is_used=True, mount_point=point)


def absent_mounts(path: Path, fstab: Path, last_point: str = "") -> set[Path]:
    """Return the mounts that a directory lacks, going by fstab and by its last mount point."""
    listed = fstab_points(fstab, with_manual=True)
    expected = {each for each in listed if path.resolve().is_relative_to(each)}
    return {*expected, Path(last_point or "/")} - _mount_points()


def _mount_points() -> set[Path]:
    return {Path("/"), *(each.path for each in mount_entries())}


def _owner_of(path: Path) -> str | None:
    try:
        return (path / STORE / OWNER).read_text(errors="replace")
    except OSError:
        return None


def _write(path: Path, data: bytes) -> None:
    path.parent.mkdir(0o700, parents=True, exist_ok=True)
    with (fresh := path.with_suffix(".new")).open("wb", buffering=0) as file:
        file.write(data)
        os.fsync(file.fileno())
    fresh.replace(path)
    sync_directory(str(path.parent))
