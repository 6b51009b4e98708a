"""Where the state database lies: in the data directory, or on a disk of its own.

The link ``<data_dir>/state`` records the other place. It changes only when the new place has a
synced copy, and the old copy is deleted after that, so a crash during a move loses nothing.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path
from typing import Final

from hostd.errors import ConfigError
from hostd.log import get_logger

log = get_logger(__name__)

NAME: Final = "state.db"
LINK: Final = "state"
SUBDIRECTORY: Final = "hostd-state"
_COPIED: Final = (NAME, f"{NAME}-wal", f"{NAME}.applied")
_REMADE: Final = (f"{NAME}-shm", f"{NAME}.ballast")


def state_path(data_dir: Path) -> Path:
    """Return the path of the state database, without touching its disk."""
    link = data_dir / LINK
    return (link.readlink() if link.is_symlink() else data_dir) / NAME


def place_state(data_dir: Path, setting: str) -> None:
    """Move the state to where ``store.directory`` says, before the database is opened.

    Raises:
        ConfigError: the present place is missing, or the new one cannot be used.
    """
    present = state_path(data_dir).parent
    wanted = Path(setting, SUBDIRECTORY) if setting else data_dir
    if not present.is_dir():
        raise ConfigError(
            f"this host's state is in {present}, which is missing",
            hint="mount its disk; if that is lost, see docs/reference/host-failures.md",
        )
    if wanted.resolve() == present.resolve():
        return
    if setting and (wanted / NAME).exists():
        raise ConfigError(
            f"store.directory has a state already, in {wanted}, and this host uses {present}",
            hint=f"move {wanted} away, or name another directory",
        )
    try:
        _copy(present, wanted)
    except OSError as error:
        _delete(wanted)
        raise ConfigError(
            f"the state cannot move to {wanted}: {error.strerror}",
            hint="store.directory must be an existing directory with room for the state",
        ) from error
    _link(data_dir, wanted)
    _delete(present)
    log.info("the state has moved", to=str(wanted))


def _copy(source: Path, target: Path) -> None:
    target.mkdir(0o700, exist_ok=True)
    _delete(target)  # SQLite would apply a leftover write-ahead log to the new file.
    for name in _COPIED:
        if (source / name).exists():
            shutil.copy(source / name, target / name)
            sync_path(target / name)
    sync_path(target)
    sync_path(target.parent)


def _link(data_dir: Path, target: Path) -> None:
    if target == data_dir:
        (data_dir / LINK).unlink()
    else:
        new = data_dir / f"{LINK}.new"
        new.unlink(missing_ok=True)
        new.symlink_to(target)
        new.replace(data_dir / LINK)
    sync_path(data_dir)


def _delete(directory: Path) -> None:
    for name in (*_COPIED, *_REMADE):
        if (directory / name).exists():
            (directory / name).unlink()


def sync_path(path: Path) -> None:
    """Write a file, or the entries of a directory, to the disk."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
