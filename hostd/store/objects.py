"""Named objects: what dicts, queues, secrets and volumes have in common.

An object has an id for ever and a name that is unique in its environment and kind. What belongs to
an object lies in the tables of its own domain, which drop it by a trigger when the object goes.
Ephemeral objects have their id as name and end some minutes after the last heartbeat of their
holder.

Several people can each have a secret of one name. The later ones are stored as ``NAME/SUFFIX``,
which commands use, and are read without that suffix.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

import msgspec

from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.model import ObjectKind
from hostd.store.access.owners import set_protection, set_sharing
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE objects (
    id             TEXT PRIMARY KEY,   -- di-…, qu-…, se-…, vo-…
    kind           TEXT NOT NULL,      -- dict, queue, secret or volume
    environment    TEXT NOT NULL,
    name           TEXT NOT NULL,      -- of ephemeral ones: the id
    owner          TEXT NOT NULL,      -- users.id of who made it; '': no user did
    expires_at_us  INTEGER NOT NULL,   -- ephemeral: when the holder counts as gone; 0: never
    created_at_us  INTEGER NOT NULL
) STRICT;
CREATE UNIQUE INDEX objects_by_name ON objects (kind, environment, name);
CREATE INDEX objects_by_expiry ON objects (expires_at_us) WHERE expires_at_us > 0;
"""

# --- commands -------------------------------------------------------------------------------------


class CreateObject(Change, frozen=True, kw_only=True):
    """Make an object unless one of this name is there; its proposer learns the id of either."""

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
    is_protected: bool = False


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


def require(db: sqlite3.Connection, object_id: str, kind: ObjectKind) -> None:
    """Reject a command about an object that is not there."""
    row = db.execute("SELECT kind FROM objects WHERE id = ?", (object_id,)).fetchone()
    if row is None or row[0] != kind:
        raise Reject(missing(kind, object_id))


def missing(kind: ObjectKind, ref: str, environment: str = "main") -> NotFoundError:
    """The error that there is no such object."""
    where = "" if environment == "main" else f" in environment {environment}"
    maker = "hostctl secret create" if kind == "secret" else "from_name(…, create_if_missing=True)"
    return NotFoundError(
        f"{kind} {ref} does not exist{where}",
        hint=f"hostctl {kind} list shows all; {maker} makes one",
    )


def create_object(db: sqlite3.Connection, _index: int, command: CreateObject) -> str:
    """Do ``CreateObject``; also for domains whose commands make an object with its content."""
    row = db.execute(
        "SELECT id FROM objects WHERE kind = ? AND environment = ? AND name = ?",
        (command.object_kind, command.environment, command.name),
    ).fetchone()
    if row is not None:
        if command.must_be_new and row[0] != command.id:
            raise Reject(AlreadyExistsError(f"{command.object_kind} {command.name} exists already"))
        return str(row[0])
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
    db.execute(
        "INSERT INTO objects (id, kind, environment, name, owner, expires_at_us, created_at_us)"
        " VALUES (?, ?, ?, ?, ?, ?, ?)",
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
    set_sharing(db, command.id, command.owner_name, is_private=command.is_private)
    if command.is_protected:
        set_protection(db, command.id, is_protected=True)
    return command.id


def _rename(db: sqlite3.Connection, _index: int, command: RenameObject) -> object:
    row = db.execute("SELECT kind, environment FROM objects WHERE id = ?", (command.id,)).fetchone()
    if row is None:
        raise Reject(NotFoundError(f"object {command.id} does not exist"))
    taken = db.execute(
        "SELECT 1 FROM objects WHERE kind = ? AND environment = ? AND name = ? AND id != ?",
        (*row, command.name, command.id),
    ).fetchone()
    if taken is not None:
        raise Reject(AlreadyExistsError(f"{row[0]} {command.name} exists already"))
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
        " AND id NOT IN (SELECT volume_id FROM live_volumes WHERE job_id != '')"
        " AND id IN (SELECT value FROM json_each(?))",
        (max(1, command.expires_at_us), wanted),
    ).rowcount


def _drop_expired(db: sqlite3.Connection, _index: int, command: DropExpiredObjects) -> int:
    return db.execute(
        "DELETE FROM objects WHERE expires_at_us > 0 AND expires_at_us < ?", (command.at_us,)
    ).rowcount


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

_SELECT = """
SELECT id, kind, environment, name, expires_at_us, created_at_us, owner,
coalesce((SELECT owner FROM owners WHERE subject = o.id), ''),
id IN private_objects, id IN protected_volumes,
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
    """Of a secret or volume; empty: it is everybody's."""
    is_private: bool
    is_protected: bool
    is_live: bool = False
    stored_name: str = ""
    """The name with the suffix that tells a secret from its namesakes."""


class Objects:
    """What the state knows about named objects."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, object_id: str) -> ObjectRow | None:
        """The object with this id."""
        return _one(await self._reader.rows(_SELECT + "WHERE id = ?", (object_id,)))

    async def named(self, kind: ObjectKind, name: str, environment: str) -> ObjectRow | None:
        """The object with this name."""
        where = "WHERE kind = ? AND environment = ? AND name = ?"
        return _one(await self._reader.rows(_SELECT + where, (kind, environment, name)))

    async def secrets_named(self, name: str, environment: str) -> list[ObjectRow]:
        """Return everybody's secrets of a name: a shared one first, and then the oldest."""
        # The character after "/" is "0", so this range holds the name with any suffix.
        where = (
            "WHERE kind = 'secret' AND environment = ?1 AND name >= ?2 AND name < ?2 || '0'"
            " ORDER BY id IN private_objects, created_at_us"
        )
        rows = map(_row, await self._reader.rows(_SELECT + where, (environment, name)))
        return [row for row in rows if row.name == name]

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

    async def has_expired(self, now_us: int) -> bool:
        """Whether ``DropExpiredObjects`` would delete something."""
        sql = "SELECT 1 FROM objects WHERE expires_at_us > 0 AND expires_at_us < ? LIMIT 1"
        return bool(await self._reader.rows(sql, (now_us,)))


def _row(row: Any) -> ObjectRow:
    stored_name = row[3]
    name = stored_name.partition("/")[0] if row[1] == "secret" else stored_name
    values: tuple[Any, ...] = (*row[:3], name, *row[4:-3], *map(bool, row[-3:]), stored_name)
    return ObjectRow(*values)


def _one(rows: Iterable[Any]) -> ObjectRow | None:
    return next(map(_row, rows), None)
