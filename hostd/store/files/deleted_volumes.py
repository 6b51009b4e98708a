"""Deleted volumes: for a day each can be brought back, with its id, sharing, quota and versions.

Its name is free at once. Its row names the images of its versions, so their content is kept.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import NotFoundError
from hostd.model.objects import DeletedVolume
from hostd.store import objects
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader
from hostd.store.volumes import check_owners_quota

KEPT_US = 86_400 * 1_000_000

TABLES = """
CREATE TABLE deleted_volumes (
    id             TEXT PRIMARY KEY,   -- what objects.id was
    environment    TEXT NOT NULL,
    name           TEXT NOT NULL,
    owner          TEXT NOT NULL,      -- as in owners
    size_bytes     INTEGER NOT NULL,   -- of its newest version
    deleted_at_us  INTEGER NOT NULL,
    created_at_us  INTEGER NOT NULL,
    user_id        TEXT NOT NULL,      -- objects.owner
    quota_bytes    INTEGER,            -- NULL: it had none
    versions       TEXT NOT NULL       -- JSON of its rows of volume_versions
) STRICT;
"""


class DeleteVolume(Change, frozen=True, kw_only=True):
    """Delete a volume so that it can be brought back. Rejected when it is absent."""

    id: str
    owner: str


class UndeleteVolume(Change, frozen=True, kw_only=True):
    """Bring it back. Rejected after its day, when the name is taken, or over its owner's quota."""

    id: str
    name: str


class DropDeletedVolumes(Change, frozen=True, kw_only=True):
    """Forget those whose day is over, and the one with this id."""

    id: str = ""


def not_deleted(ref: str) -> NotFoundError:
    """The error that no such volume can be brought back."""
    return NotFoundError(
        f"no volume {ref} was deleted within the last day",
        hint="hostctl volume deleted lists those that can be brought back",
    )


def _delete(db: sqlite3.Connection, _index: int, command: DeleteVolume) -> None:
    objects.require(db, command.id, "volume")
    sql = "SELECT * FROM volume_versions WHERE volume_id = ? ORDER BY version"
    versions = db.execute(sql, (command.id,)).fetchall()
    size_bytes, text = versions[-1][4] if versions else 0, msgspec.json.encode(versions).decode()
    db.execute(
        "INSERT OR REPLACE INTO deleted_volumes SELECT id, environment, name, ?,"
        " ?, ?, created_at_us, owner,"
        " (SELECT size_bytes FROM quotas WHERE subject = id), ? FROM objects WHERE id = ?",
        (command.owner, size_bytes, command.at_us, text, command.id),
    )
    db.execute("DELETE FROM objects WHERE id = ?", (command.id,))


def _undelete(db: sqlite3.Connection, index: int, command: UndeleteVolume) -> None:
    row = db.execute(
        "SELECT environment, owner, size_bytes, created_at_us, user_id, quota_bytes,"
        " versions FROM deleted_volumes WHERE id = ? AND deleted_at_us > ?",
        (command.id, command.at_us - KEPT_US),
    ).fetchone()
    if row is None:
        raise Reject(not_deleted(command.id))
    environment, owner, size_bytes, created_at_us, user_id, quota_bytes, versions = row
    check_owners_quota(db, user_id, size_bytes)
    again = objects.CreateObject(
        at_us=created_at_us,
        id=command.id,
        object_kind="volume",
        environment=environment,
        name=command.name,
        owner=user_id,
        must_be_new=True,
        owner_name=owner,
        is_private=True,  # Its grants have stayed.
    )
    objects.create_object(db, index, again)
    sql = "INSERT INTO volume_versions VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
    db.executemany(sql, msgspec.json.decode(versions))
    if quota_bytes is not None:
        db.execute("INSERT OR REPLACE INTO quotas VALUES (?, ?)", (command.id, quota_bytes))
    db.execute("DELETE FROM deleted_volumes WHERE id = ?", (command.id,))


def _drop(db: sqlite3.Connection, _index: int, command: DropDeletedVolumes) -> None:
    sql = "DELETE FROM deleted_volumes WHERE deleted_at_us <= ? OR id = ?"
    db.execute(sql, (command.at_us - KEPT_US, command.id))


DOMAIN = Domain(
    tables=TABLES,
    commands={DeleteVolume: _delete, UndeleteVolume: _undelete, DropDeletedVolumes: _drop},
)


class DeletedVolumes:
    """What the state knows about deleted volumes."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self, now_us: int, *, volume_id: str | None = None) -> list[DeletedVolume]:
        """Those that can be brought back, the latest first."""
        rows = await self._reader.rows(
            "SELECT id, environment, name, owner, size_bytes, deleted_at_us FROM deleted_volumes"
            " WHERE deleted_at_us > ? AND id = coalesce(?, id) ORDER BY deleted_at_us DESC",
            (now_us - KEPT_US, volume_id),
        )
        return [
            DeletedVolume(
                id=key,
                environment=environment,
                name=name,
                owner=owner,
                size_bytes=size_bytes,
                deleted_at_us=at_us,
                kept_until_us=at_us + KEPT_US,
            )
            for key, environment, name, owner, size_bytes, at_us in rows
        ]

    async def has_expired(self, now_us: int) -> bool:
        """Whether ``DropDeletedVolumes`` would forget one."""
        sql = "SELECT 1 FROM deleted_volumes WHERE deleted_at_us <= ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us - KEPT_US,)))
