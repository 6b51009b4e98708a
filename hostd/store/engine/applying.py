"""Applies entries of the log to a state database, inside the caller's transaction."""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass

import msgspec

from hostd.errors import Error, InternalError, VersionMismatchError
from hostd.log import get_logger
from hostd.migrations.commands import translated
from hostd.store import domains
from hostd.store.change import Change, Reject
from hostd.store.engine.switch import FinishSwitch, switch_of
from hostd.store.raft import Entry, Kind

log = get_logger(__name__)


@dataclass(frozen=True, slots=True)
class Outcome:
    """What became of one command: its value, or the error of its proposer."""

    value: object = None
    error: Error | None = None


VOID = object()
"""The value of a command that came during a switch of releases, and so has had no effect."""


def apply_entry(db: sqlite3.Connection, index: int, entry: Entry, *, is_guarded: bool) -> Outcome:
    """Apply an entry of any kind. One that carries no command has an empty outcome.

    Raises:
        VersionMismatchError: no release up to this one has the entry's command.
    """
    match entry.kind:
        case Kind.COMMAND:
            if (command := command_in(index, entry.data)) is not None:
                return apply_command(db, index, command, is_guarded=is_guarded)
        case Kind.MEMBERSHIP:
            db.execute("UPDATE meta SET members = ?, members_at = ?", (entry.data.decode(), index))
        case Kind.EMPTY:
            pass
    return Outcome()


def apply_command(
    db: sqlite3.Connection, index: int, command: Change, *, is_guarded: bool
) -> Outcome:
    """Apply a command. If it ``is_guarded``, a bug in it is undone and fails this command alone."""
    if switch_of(db) is not None and not isinstance(command, FinishSwitch):
        return Outcome(VOID)
    return _apply_guarded(db, index, command) if is_guarded else _apply(db, index, command)


def _apply(db: sqlite3.Connection, index: int, command: Change) -> Outcome:
    before = db.total_changes
    try:
        return Outcome(domains.apply(db, index, command))
    except Reject as reject:
        assert db.total_changes == before, f"{type(command).__name__} wrote before it was rejected"
        return Outcome(error=reject.error)


def _apply_guarded(db: sqlite3.Connection, index: int, command: Change) -> Outcome:
    db.execute("SAVEPOINT one")
    try:
        outcome = _apply(db, index, command)
    except sqlite3.OperationalError:
        raise
    except Exception as error:  # This becomes the answer to this command only.
        log.exception("a command could not be applied", log_index=index)
        db.execute("ROLLBACK TO one")
        outcome = Outcome(
            error=InternalError(f"{type(command).__name__} could not be applied: {error!r}")
        )
    db.execute("RELEASE one")
    return outcome


def command_in(index: int, data: bytes) -> Change | None:
    """Return the command of a log entry, or None if it has no effect in this release.

    Raises:
        VersionMismatchError: no release up to this one has that command.
    """
    try:
        try:
            return domains.decode(data)
        except msgspec.DecodeError:
            todays = translated(data)
            return None if todays is None else domains.decode(todays)
    except msgspec.DecodeError as error:
        raise VersionMismatchError(
            f"log entry {index} is unknown to this version: {error}",
            hint="install the version of hostd that the leader has",
        ) from error
