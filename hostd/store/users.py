"""People and their tokens. A token is 256 random bits, so a plain hash keeps it secret."""

from __future__ import annotations

import hashlib
import json
import sqlite3
from dataclasses import dataclass, replace
from typing import Any, cast

from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.model import Role
from hostd.store.access.lineage import end_orphans
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE users (
    id             TEXT PRIMARY KEY,   -- us-…
    name           TEXT NOT NULL UNIQUE,
    role           TEXT NOT NULL,      -- model.Role
    is_disabled    INTEGER NOT NULL,   -- 1: nothing of theirs is accepted
    created_at_us  INTEGER NOT NULL
) STRICT;
CREATE TABLE user_tokens (
    id             TEXT PRIMARY KEY,   -- tk-…
    user_id        TEXT NOT NULL,      -- users.id
    name           TEXT NOT NULL,      -- what it is for
    hash           BLOB NOT NULL UNIQUE,
    expires_at_us  INTEGER NOT NULL,   -- 0: never
    created_at_us  INTEGER NOT NULL,
    issuer         TEXT NOT NULL DEFAULT '',   -- name of who made it, if that is somebody else
    inviters       TEXT NOT NULL DEFAULT '[]'  -- JSON; see UserTokenRow.inviters
) STRICT;
CREATE INDEX user_tokens_by_user ON user_tokens (user_id);
"""


class AddUser(Change, frozen=True, kw_only=True):
    """Rejected when another has the name."""

    id: str
    name: str
    role: Role


class ChangeUser(Change, frozen=True, kw_only=True):
    """What is None stays. Rejected when the user is absent."""

    id: str
    role: Role | None = None
    is_disabled: bool | None = None


class DeleteUser(Change, frozen=True, kw_only=True):
    """Forget a user and their tokens. Rejected when the user is absent."""

    id: str


class AddUserToken(Change, frozen=True, kw_only=True):
    """Rejected when the user is absent."""

    id: str
    user_id: str
    name: str
    hash: bytes
    expires_at_us: int
    issuer: str = ""


class DropUserToken(Change, frozen=True, kw_only=True):
    """Make a token useless. Rejected when it is absent."""

    id: str


def hash_of(token: str) -> bytes:
    """What the state knows of a token."""
    return hashlib.sha256(token.encode(errors="replace")).digest()


def _require(db: sqlite3.Connection, user_id: str) -> None:
    if db.execute("SELECT 1 FROM users WHERE id = ?", (user_id,)).fetchone() is None:
        raise Reject(_unknown(user_id))


def _unknown(ref: str) -> NotFoundError:
    return NotFoundError(f"there is no user {ref}", hint="hostctl user list shows all")


def _add(db: sqlite3.Connection, _index: int, command: AddUser) -> None:
    row = db.execute("SELECT id FROM users WHERE name = ?", (command.name,)).fetchone()
    if row is not None:
        if row[0] == command.id:
            return
        raise Reject(AlreadyExistsError(f"there is a user {command.name} already"))
    db.execute(
        "INSERT INTO users (id, name, role, is_disabled, created_at_us) VALUES (?, ?, ?, 0, ?)",
        (command.id, command.name, command.role, command.at_us),
    )


def _change(db: sqlite3.Connection, _index: int, command: ChangeUser) -> None:
    _require(db, command.id)
    db.execute(
        "UPDATE users SET role = coalesce(?, role), is_disabled = coalesce(?, is_disabled)"
        " WHERE id = ?",
        (command.role, command.is_disabled, command.id),
    )
    end_orphans(db)


def _delete(db: sqlite3.Connection, _index: int, command: DeleteUser) -> None:
    _require(db, command.id)
    db.execute("DELETE FROM user_tokens WHERE user_id = ?", (command.id,))
    db.execute("DELETE FROM users WHERE id = ?", (command.id,))
    end_orphans(db)


def _add_token(db: sqlite3.Connection, _index: int, command: AddUserToken) -> None:
    _require(db, command.user_id)
    db.execute(
        "INSERT OR IGNORE INTO user_tokens"
        " (id, user_id, name, hash, expires_at_us, created_at_us, issuer)"
        " VALUES (?, ?, ?, ?, ?, ?, ?)",
        (
            command.id,
            command.user_id,
            command.name,
            command.hash,
            command.expires_at_us,
            command.at_us,
            command.issuer,
        ),
    )


def _drop_token(db: sqlite3.Connection, _index: int, command: DropUserToken) -> None:
    if not db.execute("DELETE FROM user_tokens WHERE id = ?", (command.id,)).rowcount:
        raise Reject(NotFoundError(f"there is no token {command.id}"))
    end_orphans(db)


DOMAIN = Domain(
    tables=TABLES,
    commands={
        AddUser: _add,
        ChangeUser: _change,
        DeleteUser: _delete,
        AddUserToken: _add_token,
        DropUserToken: _drop_token,
    },
)


@dataclass(frozen=True, slots=True)
class UserRow:
    """A person."""

    id: str
    name: str
    role: Role
    is_disabled: bool
    created_at_us: int


@dataclass(frozen=True, slots=True)
class UserTokenRow:
    """A token of a person."""

    id: str
    user_id: str
    user: str
    name: str
    created_at_us: int
    expires_at_us: int
    workspace: str = ""
    """The container of the workspace with which it ends."""
    issuer: str = ""
    """The name of who has made it, and so has seen its secret, if that is not its user."""
    inviters: tuple[str, ...] = ()
    """For the token of an invitation: the inviter, and all who have let the inviter in."""


def _token_row(row: Any) -> UserTokenRow:
    *fields, inviters = row
    return replace(UserTokenRow(*fields), inviters=tuple(json.loads(inviters)))


_USER = "SELECT u.id, u.name, u.role, u.is_disabled, u.created_at_us FROM users u "
_USABLE = """
SELECT t.id, t.user_id, u.name, t.name, t.created_at_us, t.expires_at_us,
    coalesce((SELECT run FROM workspace_ties w WHERE w.id = t.id), ''), t.issuer, t.inviters
FROM user_tokens t JOIN users u ON u.id = t.user_id
WHERE (t.expires_at_us = 0 OR t.expires_at_us > ?)
"""


class Users:
    """What the state knows about people."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[UserRow]:
        """Everybody, by name."""
        return await self._users(_USER + "ORDER BY u.name")

    async def has_other_than(self, name: str) -> bool:
        """Return whether somebody else may start work."""
        sql = "SELECT 1 FROM users WHERE name != ? AND role != 'viewer' AND NOT is_disabled LIMIT 1"
        return bool(await self._reader.rows(sql, (name,)))

    async def find(self, ref: str) -> UserRow:
        """The user with this id or name.

        Raises:
            NotFoundError: there is none.
        """
        found = await self._users(_USER + "WHERE u.id = ?1 OR u.name = ?1", ref)
        if not found:
            raise _unknown(ref)
        return found[0]

    async def tokens(self, now_us: int) -> list[UserTokenRow]:
        """All tokens that can be used, newest first."""
        rows = await self._reader.rows(_USABLE + "ORDER BY t.created_at_us DESC", (now_us,))
        return [_token_row(row) for row in rows]

    async def token(self, token_id: str, now_us: int) -> UserTokenRow | None:
        """Return the token with this id, or None if it cannot be used."""
        rows = await self._reader.rows(_USABLE + "AND t.id = ?", (now_us, token_id))
        return _token_row(rows[0]) if rows else None

    async def with_token(self, token: str, now_us: int) -> tuple[UserTokenRow, UserRow] | None:
        """The token and whose it is; None: it is unknown, has ended, or they are shut out."""
        rows = await self._reader.rows(_USABLE + "AND t.hash = ?", (now_us, hash_of(token)))
        user = await self.behind(rows[0][1], now_us) if rows else None
        return None if user is None else (_token_row(rows[0]), user)

    async def behind(self, ref: str, now_us: int) -> UserRow | None:
        """Whom the id of a user or of a token stands for, if that still counts."""
        if ref.startswith("tk-"):
            rows = await self._reader.rows(_USABLE + "AND t.id = ?", (now_us, ref))
            if not rows:
                return None
            ref = str(rows[0][1])
        found = await self._users(_USER + "WHERE u.id = ? AND NOT u.is_disabled", ref)
        return found[0] if found else None

    async def _users(self, query: str, *parameters: str) -> list[UserRow]:
        return [
            UserRow(row[0], row[1], cast("Role", row[2]), bool(row[3]), row[4])
            for row in await self._reader.rows(query, parameters)
        ]
