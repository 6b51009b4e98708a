"""Named objects: what dicts, queues, secrets and volumes have in common.

An object has an id for ever, and a name that is unique for its owner, environment and kind. What
belongs to an object lies in the tables of its own domain, which drop it by a trigger when the
object goes. Ephemeral objects have their id as name and end some minutes after the last heartbeat
of their holder.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import msgspec

from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.model import ObjectKind
from hostd.model.sharing import LAB
from hostd.store.access.grants import grant
from hostd.store.access.owners import OWNER, set_owner, share_names
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import Kind, defer, finish
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE objects (
    id             TEXT PRIMARY KEY,   -- di-…, qu-…, se-…, vo-…
    kind           TEXT NOT NULL,      -- dict, queue, secret or volume
    environment    TEXT NOT NULL,
    name           TEXT NOT NULL,      -- of ephemeral ones: the id
    owner          TEXT NOT NULL,      -- users.id of who made it; '': no user did
    expires_at_us  INTEGER NOT NULL,   -- ephemeral: when the holder counts as gone; 0: never
    created_at_us  INTEGER NOT NULL,
    content_id     TEXT NOT NULL DEFAULT ''  -- the key of its entries or items; new after a clear
) STRICT;
CREATE INDEX objects_by_content ON objects (content_id);
CREATE INDEX objects_by_name ON objects (kind, environment, name);
CREATE INDEX objects_by_expiry ON objects (expires_at_us) WHERE expires_at_us > 0;
"""
CONTENT_ID = "(SELECT content_id FROM objects WHERE id = ?1)"
"""SQL for the key under which the dict or queue of the first parameter has its rows."""

# --- commands -------------------------------------------------------------------------------------


class CreateObject(Change, frozen=True, kw_only=True):
    """Make an object unless its owner has one of this name. Answers with the id of either."""

    id: str
    object_kind: ObjectKind
    environment: str
    name: str
    expires_at_us: int = 0
    owner: str = ""
    must_be_new: bool = False
    """Rejected when another object has the name."""
    owner_name: str = ""
    """As in ``owners``; ``owner`` is whose quota a volume counts against."""
    is_private: bool = False
    """Otherwise the lab may change it from the start."""
    is_protected: bool = False
    """The lab may only read it."""


class RenameObject(Change, frozen=True, kw_only=True):
    """Rejected when the object is absent or the name is taken."""

    id: str
    name: str


class DeleteObject(Change, frozen=True, kw_only=True):
    """Delete an object with all it holds. Rejected when it is absent."""

    id: str


class KeepObjects(Change, frozen=True, kw_only=True):
    """The holder of these ephemeral objects lives; says how many are still there."""

    ids: tuple[str, ...]
    expires_at_us: int


class DropExpiredObjects(Change, frozen=True, kw_only=True):
    """Delete the ephemeral objects whose holders were silent for too long."""


# --- what they do ---------------------------------------------------------------------------------


def require(db: sqlite3.Connection, object_id: str, kind: ObjectKind) -> str:
    """Reject a command about an object that is not there, or else return its ``content_id``."""
    row = db.execute("SELECT kind, content_id FROM objects WHERE id = ?", (object_id,)).fetchone()
    if row is None or row[0] != kind:
        raise Reject(missing(kind, object_id))
    return str(row[1])


def replace_content(db: sqlite3.Connection, index: int, content_id: str, kind: Kind) -> None:
    """Empty a dict or a queue by giving it a new key, and defer the deletion of its old rows."""
    sql = "UPDATE objects SET content_id = id || '/' || ? WHERE content_id = ?"
    db.execute(sql, (index, content_id))
    defer(db, kind, content_id)


def missing(kind: ObjectKind, ref: str, environment: str = "main") -> NotFoundError:
    """The error that there is no such object."""
    where = "" if environment == "main" else f" in environment {environment}"
    maker = "hostctl secret create" if kind == "secret" else "from_name(…, create_if_missing=True)"
    return NotFoundError(
        f"{kind} {ref} does not exist{where}",
        hint=f"hostctl {kind} list shows all; {maker} makes one",
    )


def find_namesake(
    db: sqlite3.Connection, kind: str, environment: str, name: str, owner: str
) -> str | None:
    """Return the id of the object that keeps an owner from giving this name to another one."""
    rows = db.execute(
        f"SELECT id, {OWNER} FROM objects WHERE kind = ? AND environment = ? AND name = ?"  # noqa: S608
        " ORDER BY created_at_us, id",
        (kind, environment, name),
    )
    return next((key for key, other in rows.fetchall() if share_names(db, owner, other)), None)


def create_object(db: sqlite3.Connection, _index: int, command: CreateObject) -> str:
    """Do ``CreateObject``; also for domains whose commands make an object with its content."""
    kind, owner = command.object_kind, command.owner_name
    if (found := find_namesake(db, kind, command.environment, command.name, owner)) is not None:
        if command.must_be_new and found != command.id:
            raise Reject(AlreadyExistsError(f"{kind} {command.name} exists already"))
        return found
    known = db.execute("SELECT 1 FROM environments WHERE name = ?", (command.environment,))
    if known.fetchone() is None:
        raise Reject(
            NotFoundError(
                f"environment {command.environment} does not exist",
                hint=f"hostctl environment create {command.environment}",
            )
        )
    # A repeated command, after the object was renamed.
    if db.execute("SELECT 1 FROM objects WHERE id = ?", (command.id,)).fetchone() is not None:
        return command.id
    finish(db, command.id)
    db.execute(
        "INSERT INTO objects (id, kind, environment, name, owner, expires_at_us, created_at_us,"
        " content_id) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?1)",
        (
            command.id,
            command.object_kind,
            command.environment,
            command.name,
            command.owner,
            command.expires_at_us,
            command.at_us,
        ),
    )
    set_owner(db, command.id, owner)
    if owner and not command.is_private:
        grant(db, command.id, LAB, "read" if command.is_protected else "change")
    return command.id


def _rename(db: sqlite3.Connection, _index: int, command: RenameObject) -> object:
    query = f"SELECT kind, environment, {OWNER} FROM objects WHERE id = ?"  # noqa: S608
    if (row := db.execute(query, (command.id,)).fetchone()) is None:
        raise Reject(NotFoundError(f"object {command.id} does not exist"))
    kind, environment, owner = row
    if find_namesake(db, kind, environment, command.name, owner) not in (None, command.id):
        raise Reject(AlreadyExistsError(f"{kind} {command.name} exists already"))
    db.execute("UPDATE objects SET name = ? WHERE id = ?", (command.name, command.id))
    return None


def _delete(db: sqlite3.Connection, _index: int, command: DeleteObject) -> object:
    if db.execute("SELECT 1 FROM objects WHERE id = ?", (command.id,)).fetchone() is None:
        raise Reject(NotFoundError(f"object {command.id} does not exist"))
    db.execute("DELETE FROM objects WHERE id = ?", (command.id,))
    return None


def _keep(db: sqlite3.Connection, _index: int, command: KeepObjects) -> int:
    wanted = msgspec.json.encode(command.ids).decode()
    return db.execute(
        "UPDATE objects SET expires_at_us = ? WHERE expires_at_us > 0"
        " AND id NOT IN (SELECT copy_id FROM served_weights)"
        " AND NOT EXISTS (SELECT 1 FROM live_volumes WHERE volume_id = objects.id AND job_id != '')"
        " AND id IN (SELECT value FROM json_each(?))",
        (max(1, command.expires_at_us), wanted),
    ).rowcount


def _drop_expired(db: sqlite3.Connection, _index: int, command: DropExpiredObjects) -> None:
    defer(db, "old objects", command.at_us)


DOMAIN = Domain(
    tables=TABLES,
    commands={
        CreateObject: create_object,
        RenameObject: _rename,
        DeleteObject: _delete,
        KeepObjects: _keep,
        DropExpiredObjects: _drop_expired,
    },
)

# --- queries --------------------------------------------------------------------------------------

ObjectKey = tuple[str, str, str]
"""The environment, the name and the id of an object, by which lists are ordered."""
_SELECT = """
SELECT id, kind, environment, name, expires_at_us, created_at_us, owner,
coalesce((SELECT owner FROM owners WHERE subject = o.id), ''),
id IN (SELECT volume_id FROM live_volumes) FROM objects o
"""


@dataclass(frozen=True, slots=True)
class ObjectRow:
    """What the state knows about an object."""

    id: str
    kind: ObjectKind
    environment: str
    name: str
    expires_at_us: int
    created_at_us: int
    owner: str
    owner_name: str
    """Empty: it is everybody's."""
    is_live: bool = False


class Objects:
    """What the state knows about named objects."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, object_id: str) -> ObjectRow | None:
        """The object with this id."""
        return _one(await self._reader.rows(_SELECT + "WHERE id = ?", (object_id,)))

    async def named(self, kind: ObjectKind, name: str, environment: str) -> list[ObjectRow]:
        """Return everybody's objects of a name, the oldest first."""
        where = "WHERE kind = ? AND environment = ? AND name = ? ORDER BY created_at_us, id"
        return list(map(_row, await self._reader.rows(_SELECT + where, (kind, environment, name))))

    async def names_with_line_break(self) -> set[str]:
        """Return the names of objects, environments and apps that end with a line break."""
        rows = await self._reader.rows(
            "SELECT name FROM (SELECT name FROM objects UNION ALL SELECT name FROM environments"
            " UNION ALL SELECT name FROM apps) WHERE substr(name, -1) = char(10)"
        )
        return {row[0] for row in rows}

    async def all(self, kind: ObjectKind, environment: str | None = None) -> list[ObjectRow]:
        """All objects of a kind, ephemeral ones as well, by name."""
        where = "WHERE kind = ?1 AND (?2 IS NULL OR environment = ?2) ORDER BY environment, name"
        return list(map(_row, await self._reader.rows(_SELECT + where, (kind, environment))))

    async def page(
        self, kind: ObjectKind, environment: str | None, after: ObjectKey | None, limit: int
    ) -> list[ObjectRow]:
        """Return the objects of a kind that follow a key, in the order of their keys."""
        where = "(environment, name, id) > (?2, ?3, ?4)"
        if environment is not None:
            where = "environment = ?2 AND (name, id) > (?3, ?4)"
        first, name, ident = after or ("", "", "")
        rows = await self._reader.rows(
            f"{_SELECT} WHERE kind = ?1 AND {where} ORDER BY environment, name, id LIMIT ?5",
            (kind, first if environment is None else environment, name, ident, limit),
        )
        return list(map(_row, rows))

    async def has_expired(self, now_us: int) -> bool:
        """Whether ``DropExpiredObjects`` would delete something."""
        sql = "SELECT 1 FROM objects WHERE expires_at_us > 0 AND expires_at_us < ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us,)))


def _row(row: Any) -> ObjectRow:
    values: tuple[Any, ...] = (*row[:-1], bool(row[-1]))
    return ObjectRow(*values)


def _one(rows: Iterable[Any]) -> ObjectRow | None:
    return next(map(_row, rows), None)
