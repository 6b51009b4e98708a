"""Secrets: environment variables for containers, encrypted before they come here."""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass

import msgspec

from hostd.errors import AlreadyExistsError, ConflictError
from hostd.store.change import Change, Domain, Reject
from hostd.store.objects import CreateObject, create_object, find_namesake
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE secrets (
    secret_id      TEXT PRIMARY KEY,   -- objects.id
    keys           TEXT NOT NULL,      -- JSON list of the variables' names, sorted
    sealed         BLOB NOT NULL,      -- sealing.py: the variables, encrypted
    revision       TEXT NOT NULL,      -- random: changes with each write
    changed_at_us  INTEGER NOT NULL
) STRICT;
CREATE TRIGGER secrets_go AFTER DELETE ON objects WHEN old.kind = 'secret' BEGIN
    DELETE FROM secrets WHERE secret_id = old.id;
END;
"""


class WriteSecret(Change, frozen=True, kw_only=True):
    """Make a secret or replace its variables; its proposer learns its id.

    Rejected when it must be new and is there, or when it has another revision than expected.
    """

    id: str
    """Of the secret whose variables are replaced, or of a new one."""
    environment: str
    name: str
    keys: tuple[str, ...]
    sealed: bytes
    revision: str
    must_be_new: bool = False
    based_on: str | None = None
    """The revision that the variables were made from; None: whatever is there is replaced."""
    owner: str = ""
    is_shared: bool
    """The lab may use it. Both count for a new one only."""


def _write(db: sqlite3.Connection, index: int, command: WriteSecret) -> str:
    query = "SELECT secret_id, revision FROM secrets WHERE secret_id = ?"
    if (row := db.execute(query, (command.id,)).fetchone()) is None:
        namesake = find_namesake(db, "secret", command.environment, command.name, command.owner)
        row = db.execute(query, (namesake,)).fetchone()
    revision = row[1] if row is not None else None
    if revision == command.revision:
        return str(row[0])
    if command.must_be_new and row is not None:
        raise Reject(
            AlreadyExistsError(
                f"secret {command.name} exists already", hint="--force replaces its variables"
            )
        )
    if command.based_on is not None and command.based_on != revision:
        raise Reject(ConflictError(f"secret {command.name} was changed meanwhile"))
    new = CreateObject(
        at_us=command.at_us,
        id=command.id,
        object_kind="secret",
        environment=command.environment,
        name=command.name,
        owner_name=command.owner,
        is_private=not command.is_shared,
        is_protected=True,
    )
    secret_id = create_object(db, index, new) if row is None else str(row[0])
    keys = msgspec.json.encode(command.keys).decode()
    db.execute(
        "INSERT INTO secrets (secret_id, keys, sealed, revision, changed_at_us)"
        " VALUES (?, ?, ?, ?, ?) ON CONFLICT (secret_id) DO UPDATE SET keys = excluded.keys,"
        " sealed = excluded.sealed, revision = excluded.revision,"
        " changed_at_us = excluded.changed_at_us",
        (secret_id, keys, command.sealed, command.revision, command.at_us),
    )
    return secret_id


DOMAIN = Domain(tables=TABLES, commands={WriteSecret: _write})

_SELECT = """
SELECT o.id, o.name, o.environment, s.keys, s.sealed, s.revision, o.created_at_us, s.changed_at_us
FROM secrets s JOIN objects o ON o.id = s.secret_id
"""


@dataclass(frozen=True, slots=True)
class SecretRow:
    """What the state knows about a secret."""

    id: str
    name: str
    environment: str
    keys: tuple[str, ...]
    sealed: bytes
    revision: str
    created_at_us: int
    changed_at_us: int


class Secrets:
    """What the state knows about secrets."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, secret_id: str) -> SecretRow | None:
        """The secret with this id."""
        rows = await self._rows("WHERE s.secret_id = ?", secret_id)
        return rows[0] if rows else None

    async def all(self, environment: str | None = None) -> list[SecretRow]:
        """All secrets, by name."""
        where = "WHERE ?1 IS NULL OR o.environment = ?1 ORDER BY o.environment, o.name"
        return await self._rows(where, environment)

    async def revisions(self) -> dict[str, str]:
        """Return the revision of each secret by its id."""
        rows = await self._reader.rows("SELECT secret_id, revision FROM secrets")
        return {row[0]: row[1] for row in rows}

    async def _rows(self, where: str, *parameters: str | None) -> list[SecretRow]:
        found = []
        for row in await self._reader.rows(_SELECT + where, parameters):
            secret_id, name, environment, keys, *others = row
            names = msgspec.json.decode(keys, type=tuple[str, ...])
            found.append(SecretRow(secret_id, name, environment, names, *others))
        return found
