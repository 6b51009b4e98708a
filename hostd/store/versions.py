"""The schema version of the replicated state, and the command that raises it."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain


class RaiseSchema(Change, frozen=True, kw_only=True):
    """All hosts know this schema version. An older hostd cannot open the state from here on."""

    version: int


def version_of(db: sqlite3.Connection) -> int:
    """The schema version of an open state database; 0 for a new file."""
    return int(db.execute("PRAGMA user_version").fetchone()[0])


def _raise_schema(db: sqlite3.Connection, _index: int, command: RaiseSchema) -> None:
    if command.version > version_of(db):
        db.execute(f"PRAGMA user_version = {command.version:d}")


DOMAIN = Domain(tables="", commands={RaiseSchema: _raise_schema}, since=3)
