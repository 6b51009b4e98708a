"""Copies of the state as single files: for a member that is far behind, and as backups.

A copy is a SQLite database with the state as of one log entry, the last entries of the log, and no
vote. It is made on a connection of its own, so the store goes on meanwhile.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import sqlite3
import threading
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

import msgspec

from hostd.errors import BlobCorruptError, InternalError, StorageFullError, VersionMismatchError
from hostd.store import schema
from hostd.store.raft import Membership

LOG_ROWS = 1_000
"""They let the new member answer others that are a little behind."""
PAGES_BETWEEN_SYNCS = 2_048
"""That is 8 MiB. A commit's sync waits behind whatever the disk is writing, so a copy never leaves
more than this to be written at once."""


class StateCopy(msgspec.Struct, frozen=True, kw_only=True):
    """What a copy contains."""

    index: int
    """Log entry that was applied last."""
    term: int
    """Its term."""
    membership: Membership
    membership_index: int


async def until_cancelled[T](work: Callable[[threading.Event], T]) -> T:
    """Do long work in a thread, and set its event when the caller is cancelled.

    The daemon waits for its threads before it exits, and a large state can take minutes.
    """
    cancelled = threading.Event()
    try:
        return await asyncio.to_thread(work, cancelled)
    finally:
        cancelled.set()


def copy_state(source: Path, target: Path, cancelled: threading.Event | None = None) -> StateCopy:
    """Copy the state of an open store; ``target`` is replaced.

    Raises:
        StorageFullError: there is no space for it.
        InterruptedError: ``cancelled`` was set.
    """
    target.unlink(missing_ok=True)
    uri = f"file:{quote(str(source))}?mode=ro"
    with (
        contextlib.closing(sqlite3.connect(uri, uri=True)) as live,
        contextlib.closing(sqlite3.connect(target, isolation_level=None)) as copy,
        target.open("rb") as file,
    ):
        target.chmod(0o600)

        def after_step(_status: int, pages_left: int, _pages: int) -> None:
            if cancelled is not None and cancelled.is_set():
                raise InterruptedError("the copy of the state was cancelled")
            if pages_left:
                os.fdatasync(file.fileno())

        try:
            copy.execute("PRAGMA synchronous = OFF")  # Whoever keeps it syncs it.
            # In one transaction all steps see one moment, and no commit makes the copy start again.
            live.execute("BEGIN")
            live.execute("SELECT applied FROM meta").fetchall()
            live.backup(copy, pages=PAGES_BETWEEN_SYNCS, progress=after_step)
            live.rollback()
            copy.execute("PRAGMA journal_mode = DELETE").fetchall()
            copy.execute("BEGIN")
            (applied,) = copy.execute("SELECT applied FROM meta").fetchone()
            first = applied - LOG_ROWS + 1
            copy.execute("DELETE FROM log WHERE log_index > ?", (applied,))
            before = copy.execute("SELECT term FROM log WHERE log_index = ?", (first - 1,))
            if (row := before.fetchone()) is not None:
                copy.execute("UPDATE meta SET base_term = ?", row)
                copy.execute("DELETE FROM log WHERE log_index < ?", (first,))
            copy.execute("UPDATE meta SET identity = '', vote = ''")
            copy.execute("COMMIT")
        except InterruptedError:
            raise
        except (sqlite3.OperationalError, OSError) as error:
            raise StorageFullError(f"the state cannot be copied to {target}: {error}") from error
    return inspect(target)


def inspect(path: Path) -> StateCopy:
    """Read what a copy contains.

    Raises:
        VersionMismatchError: a newer hostd made it.
        InternalError: it is no copy of a state, or damaged.
    """
    try:
        with contextlib.closing(sqlite3.connect(path)) as db:
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if version > schema.SCHEMA_VERSION:
                raise VersionMismatchError(
                    f"{path.name} has schema {version}, this hostd knows {schema.SCHEMA_VERSION}"
                )
            row = db.execute(
                "SELECT applied, coalesce(log.term, base_term), members, members_at"
                " FROM meta LEFT JOIN log ON log_index = applied"
            ).fetchone()
    except sqlite3.DatabaseError as error:
        raise InternalError(f"{path.name} is no copy of the state: {error}") from error
    return StateCopy(
        index=row[0],
        term=row[1],
        membership=msgspec.json.decode(row[2], type=Membership),
        membership_index=row[3],
    )


def prepare_for_reading(path: Path) -> None:
    """Check a private copy of any release's state, and make it one file with all present tables.

    Raises:
        BlobCorruptError: it is damaged.
        StorageFullError: there is no space for it.
        VersionMismatchError: a newer hostd made it.
    """
    try:
        with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
            db.execute("PRAGMA synchronous = OFF")
            db.execute("PRAGMA journal_mode = DELETE").fetchall()
            db.execute("SELECT applied FROM meta").fetchall()  # An emptied file is no empty lab.
            schema.migrate(db, identity="")
            (result,) = db.execute("PRAGMA quick_check(1)").fetchone()
    except sqlite3.DatabaseError as error:
        if error.sqlite_errorname in ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE"):
            raise StorageFullError(f"there is no space for {path}") from error
        result = str(error)
    if result != "ok":
        raise BlobCorruptError(f"the state is damaged: {result}")


def give_identity(path: Path, *, identity: str, term: int, vote: str) -> None:
    """Make a copy the state of this member."""
    with contextlib.closing(sqlite3.connect(path, isolation_level=None)) as db:
        db.execute("UPDATE meta SET identity = ?, term = ?, vote = ?", (identity, term, vote))
