"""When a majority of the voters is gone for good, and when a backup takes the place of everything.

Both make a new cluster of one member and a new *epoch*. Members of earlier epochs are not listened
to: they may remember votes and entries that the new cluster lacks. They are fenced until they
join again. The new cluster may have either engine; in etcd it begins a new log.
Everything here works on the files of a stopped daemon.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import sqlite3
import threading
from dataclasses import dataclass
from pathlib import Path

import msgspec

from hostd.errors import InternalError, NotFoundError, StorageFullError, is_disk_full
from hostd.store import schema, snapshot
from hostd.store.disk import Disk, chain_of
from hostd.store.location import state_path
from hostd.store.raft import Kind, Membership

STEPS_BETWEEN_CHECKS = 100_000
STAGED = "to-restore"
"""Ending of a backup, beside the state, that takes its place at the next start."""
SLOWEST_BYTES_S = 1_000_000
"""A start gets through a state at least at this rate, even on a slow disk."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Survivor:
    """What one host has of its cluster."""

    member: str
    membership: Membership
    term: int
    log_last: int
    """Of all survivors, take the one with the greatest (last_term, log_last)."""
    last_term: int
    applied: int
    epoch: int
    etcd_log: str


def survey(path: Path) -> Survivor:
    """Look at the state of a stopped daemon.

    Raises:
        NotFoundError: there is none.
        InternalError: it is damaged.
    """
    if not path.exists():
        raise NotFoundError(f"{path} does not exist")
    disk = Disk(path, ballast_bytes=0)
    disk.open()
    try:
        return Survivor(
            member=disk.identity,
            membership=disk.memberships()[-1][1],
            term=disk.term,
            log_last=disk.log_last,
            last_term=disk.terms()[-1][1],
            applied=disk.applied,
            epoch=disk.epoch,
            etcd_log=disk.etcd_log,
        )
    finally:
        disk.close()


def recover(path: Path) -> Survivor:
    """Make this host a cluster of its own, with all that it has in its log.

    Entries that only lost hosts had are lost, acknowledged or not. Entries that were never
    acknowledged may come true.

    Raises:
        NotFoundError: there is no state.
        InternalError: it is damaged.
    """
    found = survey(path)
    alone = msgspec.json.encode(Membership(voters=(found.member,)))
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute("PRAGMA synchronous = FULL")
        db.execute("BEGIN IMMEDIATE")
        row = db.execute("SELECT chain FROM log WHERE log_index = ?", (found.log_last,)).fetchone()
        index, before = found.log_last + 1, row[0] if row else bytes(16)
        chain = chain_of(before, index, found.term, alone)
        db.execute(
            "INSERT INTO log (log_index, term, kind, proposal, command, chain)"
            " VALUES (?, ?, ?, 0, ?, ?)",
            (index, found.term, Kind.MEMBERSHIP, alone, chain),
        )
        db.execute("UPDATE meta SET epoch = epoch + 1")
        db.execute(schema.DROP_ETCD_LOG)
        db.execute("COMMIT")
    return survey(path)


def verify(copy: Path, cancelled: threading.Event | None = None) -> snapshot.StateCopy:
    """Check a backup from its first to its last page.

    Raises:
        InternalError: it is damaged.
        VersionMismatchError: a newer hostd made it.
        InterruptedError: ``cancelled`` was set.
    """
    found = snapshot.inspect(copy)
    with contextlib.closing(sqlite3.connect(f"file:{copy}?mode=ro", uri=True)) as db:
        if cancelled is not None:
            db.set_progress_handler(cancelled.is_set, STEPS_BETWEEN_CHECKS)
        try:
            (result,) = db.execute("PRAGMA integrity_check(1)").fetchone()
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorcode == sqlite3.SQLITE_INTERRUPT:
                raise InterruptedError("the check of the copy was cancelled") from error
            raise InternalError(f"{copy.name} is damaged: {error}") from error
    if result != "ok":
        raise InternalError(f"{copy.name} is damaged: {result}")
    return found


def restore(copy: Path, path: Path) -> Survivor:
    """Put a backup in place of the state of a stopped daemon, which is kept beside it.

    Raises:
        InternalError: the backup is damaged; nothing changed.
        StorageFullError: there is no space for it.
    """
    _put_in_place(copy, path)
    return survey(path)


def _put_in_place(copy: Path, path: Path) -> None:
    """Prepare the new state completely before the present one is moved aside."""
    verify(copy)
    new = path.with_name(path.name + ".restored")
    _remove_with_journals(new)  # SQLite would replay the journal of a killed restore.
    try:
        shutil.copyfile(copy, new)
        new.chmod(0o600)
        snapshot.prepare_for_reading(new)
        _make_alone(new)
        with new.open("rb") as file:
            os.fsync(file.fileno())
    except (OSError, sqlite3.OperationalError, StorageFullError) as error:
        _remove_with_journals(new)
        is_full = getattr(error, "sqlite_errorname", "") == "SQLITE_FULL" or is_disk_full(error)
        if not is_full and not isinstance(error, StorageFullError):
            raise
        raise StorageFullError(
            f"{path.parent} has no room for the state of the backup",
            hint="free space there and try again; the present state has not been changed",
        ) from error
    for suffix in ("", "-wal", "-shm", ".applied"):
        old = path.with_name(path.name + suffix)
        if old.exists():
            old.replace(path.with_name(f"{path.name}.before-restore{suffix}"))
    new.replace(path)


def _remove_with_journals(database: Path) -> None:
    for suffix in ("", "-journal", "-wal", "-shm"):
        database.with_name(database.name + suffix).unlink(missing_ok=True)


def _make_alone(path: Path) -> None:
    """Make a copy the state of a new member, which is a cluster of its own."""
    identity = os.urandom(6).hex()
    alone = msgspec.json.encode(Membership(voters=(identity,))).decode()
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute(
            "UPDATE meta SET identity = ?, vote = '', members = ?, epoch = epoch + 1",
            (identity, alone),
        )
        db.execute(schema.DROP_ETCD_LOG)


def extra_start_s(data_dir: Path) -> float:
    """Return the time that a start may need to check, copy or migrate the states that are here."""
    states = {*data_dir.glob("*.db"), *data_dir.glob(f"*.db.{STAGED}"), state_path(data_dir)}
    sizes = []
    for path in states:
        with contextlib.suppress(FileNotFoundError):
            sizes.append(path.stat().st_size)
    return sum(sizes) / SLOWEST_BYTES_S


def restore_staged(path: Path) -> Survivor | None:
    """Put a staged backup in place, if there is one. Before the store is opened.

    ``path`` is the state's usual place, where a backup is staged even if the state has moved.

    Raises:
        InternalError: the backup is damaged.
        StorageFullError: there is no space for it.
    """
    staged = path.with_name(f"{path.name}.{STAGED}")
    if not staged.exists():
        return None
    target = state_path(path.parent).with_name(path.name)
    _put_in_place(staged, target)
    # If opening fails, a second restore must not replace the former state that lies beside it.
    staged.unlink()
    return survey(target)
