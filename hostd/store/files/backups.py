"""The plan of full backups, the one that is being made, and the outcome of the last."""

from __future__ import annotations

import sqlite3

import msgspec
from msgspec.structs import replace

from hostd.errors import ConflictError
from hostd.model.backups import BackupPlan, BackupRun, BackupStatus, BackupSummary
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE backups (
    one     INTEGER PRIMARY KEY CHECK (one = 1),
    status  TEXT NOT NULL,     -- JSON of model.BackupStatus
    sealed  BLOB NOT NULL      -- sealing.py: the key from the passphrase, the keys of the bucket
) STRICT;
"""
_SELECT = "SELECT status, sealed FROM backups"


class PlanBackups(Change, frozen=True, kw_only=True):
    """Set the plan. With another destination, all that is known of the present one is dropped."""

    plan: BackupPlan
    sealed: bytes


class BeginBackup(Change, frozen=True, kw_only=True):
    """Give a host the order to make a backup. Rejected while another is being made."""

    run: BackupRun


class EndBackup(Change, frozen=True, kw_only=True):
    """Record the outcome of a run; False when it has ended already."""

    id: str
    problem: str = ""
    items: tuple[BackupSummary, ...] | None = None
    """What the destination has; None: nobody has looked."""


def _status(db: sqlite3.Connection) -> BackupStatus:
    row = db.execute(_SELECT).fetchone()
    return msgspec.json.decode(row[0], type=BackupStatus) if row else BackupStatus()


def _text(status: BackupStatus) -> str:
    return msgspec.json.encode(status).decode()


def _plan(db: sqlite3.Connection, _index: int, command: PlanBackups) -> None:
    status, new = _status(db), command.plan
    old = status.plan
    if old is None or (old.destination, old.endpoint) != (new.destination, new.endpoint):
        status = BackupStatus()
    values = (_text(replace(status, plan=new)), command.sealed)
    db.execute("INSERT OR REPLACE INTO backups VALUES (1, ?, ?)", values)


def _begin(db: sqlite3.Connection, _index: int, command: BeginBackup) -> None:
    status = _status(db)
    if status.running is not None and status.running.id != command.run.id:
        other = status.running.id
        raise Reject(ConflictError(f"backup {other} is being made", running=other))
    db.execute("UPDATE backups SET status = ?", (_text(replace(status, running=command.run)),))


def _end(db: sqlite3.Connection, _index: int, command: EndBackup) -> bool:
    status = _status(db)
    if status.running is None or status.running.id != command.id:
        return False
    last = replace(status.running, ended_at_us=command.at_us, problem=command.problem)
    items = status.items if command.items is None else command.items
    status = replace(status, running=None, last=last, items=items)
    db.execute("UPDATE backups SET status = ?", (_text(status),))
    return True


DOMAIN = Domain(tables=TABLES, commands={PlanBackups: _plan, BeginBackup: _begin, EndBackup: _end})


class Backups:
    """What the state knows about backups."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def read(self) -> tuple[BackupStatus, bytes]:
        """The status, and the sealed secrets of its plan."""
        rows = await self._reader.rows(_SELECT)
        if not rows:
            return BackupStatus(), b""
        return msgspec.json.decode(rows[0][0], type=BackupStatus), rows[0][1]
