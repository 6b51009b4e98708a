"""The groups, weights, guarantees and caps that operators have set for the queue."""

from __future__ import annotations

import sqlite3

from msgspec.structs import astuple

from hostd.errors import NotFoundError
from hostd.model.shares import ShareKind, ShareRule
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE shares (
    kind             TEXT NOT NULL,   -- user or group
    name             TEXT NOT NULL,   -- of a user: as in owners
    group_name       TEXT NOT NULL,   -- of a user; empty: none
    weight           REAL NOT NULL,
    gpus_guaranteed  INTEGER NOT NULL,
    gpus_max         INTEGER,         -- NULL: no cap
    gpu_hours_max    REAL,
    queued_max       INTEGER,
    PRIMARY KEY (kind, name)
) STRICT, WITHOUT ROWID;
"""
_FIELDS = ShareRule.__struct_fields__


class ChangeShare(Change, frozen=True, kw_only=True):
    """A user's or group's rule gets these fields; a group is made if there is none."""

    subject: ShareKind
    name: str
    fields: dict[str, str | int | float | None]


class DeleteShare(Change, frozen=True, kw_only=True):
    """A user has no rule any more, or a group is gone; its members keep their own rules."""

    subject: ShareKind
    name: str


def _change(db: sqlite3.Connection, _index: int, command: ChangeShare) -> None:
    query, key = "SELECT * FROM shares WHERE kind = ? AND name = ?", (command.subject, command.name)
    group = command.fields.get("group")
    if group and db.execute(query, ("group", group)).fetchone() is None:
        hint = f"hostctl share set @{group} makes it"
        raise Reject(NotFoundError(f"group {group} does not exist", hint=hint))
    row = db.execute(query, key).fetchone()
    before = zip(_FIELDS, astuple(ShareRule()) if row is None else row[2:], strict=True)
    values = (command.fields.get(field, value) for field, value in before)
    db.execute("INSERT OR REPLACE INTO shares VALUES (?, ?, ?, ?, ?, ?, ?, ?)", (*key, *values))


def _delete(db: sqlite3.Connection, _index: int, command: DeleteShare) -> None:
    db.execute("DELETE FROM shares WHERE kind = ? AND name = ?", (command.subject, command.name))
    if command.subject == "group":
        db.execute("UPDATE shares SET group_name = '' WHERE group_name = ?", (command.name,))


DOMAIN = Domain(tables=TABLES, commands={ChangeShare: _change, DeleteShare: _delete})


class Shares:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def rules(self, kind: ShareKind) -> dict[str, ShareRule]:
        """Of all users or all groups, by name."""
        rows = await self._reader.rows("SELECT * FROM shares WHERE kind = ?", (kind,))
        return {row[1]: ShareRule(**dict(zip(_FIELDS, row[2:], strict=True))) for row in rows}

    async def groups(self) -> dict[str, str]:
        """The group of each user who has one."""
        return {name: rule.group for name, rule in (await self.rules("user")).items() if rule.group}
