"""Proxy auth tokens: they open the web endpoints of some environments, and nothing else.

They have a table of their own, so no mistake in a query can admit one to the API.
"""

from __future__ import annotations

import hmac
import sqlite3

from hostd.errors import NotFoundError
from hostd.model import ProxyTokenInfo
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader
from hostd.store.users import hash_of

TABLES = """
CREATE TABLE proxy_tokens (            -- a row for each environment of a token
    id             TEXT NOT NULL,      -- wk-…, its key
    environment    TEXT NOT NULL,      -- environments.name
    name           TEXT NOT NULL,      -- what it is for
    user_id        TEXT NOT NULL,      -- users.id of who made it; '': an admin of a host
    hash           BLOB NOT NULL,      -- of its secret
    created_at_us  INTEGER NOT NULL,
    PRIMARY KEY (id, environment)
) STRICT;
CREATE TRIGGER proxy_tokens_go_with_environment AFTER DELETE ON environments BEGIN
    DELETE FROM proxy_tokens WHERE environment = old.name;
END;
CREATE TRIGGER proxy_tokens_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM proxy_tokens WHERE user_id = old.id;
END;
"""


class AddProxyToken(Change, frozen=True, kw_only=True):
    """Make a token for those of these environments that exist."""

    id: str
    environments: tuple[str, ...]
    name: str
    user_id: str
    hash: bytes


class DropProxyToken(Change, frozen=True, kw_only=True):
    """Rejected when it is absent."""

    id: str


def _add(db: sqlite3.Connection, _index: int, command: AddProxyToken) -> None:
    values = (command.id, command.name, command.user_id, command.hash, command.at_us)
    db.executemany(
        "INSERT OR IGNORE INTO proxy_tokens (id, name, user_id, hash, created_at_us, environment)"
        " SELECT ?, ?, ?, ?, ?, name FROM environments WHERE name = ?",
        [(*values, environment) for environment in command.environments],
    )


def _drop(db: sqlite3.Connection, _index: int, command: DropProxyToken) -> None:
    if not db.execute("DELETE FROM proxy_tokens WHERE id = ?", (command.id,)).rowcount:
        raise Reject(_unknown(command.id))


def _unknown(key: str) -> NotFoundError:
    return NotFoundError(
        f"there is no proxy auth token {key[:40]}", hint="hostctl endpoint token list shows all"
    )


DOMAIN = Domain(tables=TABLES, commands={AddProxyToken: _add, DropProxyToken: _drop})


class ProxyTokens:
    """What the state knows about proxy auth tokens."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[ProxyTokenInfo]:
        """Newest first."""
        rows = await self._reader.rows(
            "SELECT t.id, t.name, group_concat(t.environment), u.name, t.created_at_us,"
            " (SELECT max(ends_at_us) FROM lineage l WHERE l.id = t.id),"
            " (SELECT run FROM workspace_ties w WHERE w.id = t.id)"
            " FROM proxy_tokens t LEFT JOIN users u ON u.id = t.user_id"
            " GROUP BY t.id ORDER BY t.created_at_us DESC",
            (),
        )
        return [
            ProxyTokenInfo(
                id=key,
                name=name,
                environments=sorted(environments.split(",")),
                user=user or "",
                created_at_us=at_us,
                expires_at_us=ends_at_us or 0,
                workspace=run or "",
            )
            for key, name, environments, user, at_us, ends_at_us, run in rows
        ]

    async def find(self, key: str) -> ProxyTokenInfo:
        """The token with this key.

        Raises:
            NotFoundError: there is none.
        """
        for token in await self.all():
            if token.id == key:
                return token
        raise _unknown(key)

    async def maker_of(self, key: str) -> str:
        """Return the name of the user who has made a token; empty if it has none."""
        rows = await self._reader.rows(
            "SELECT u.name FROM proxy_tokens t JOIN users u ON u.id = t.user_id WHERE t.id = ?",
            (key,),
        )
        return rows[0][0] if rows else ""

    async def opens(self, environment: str, *, key: str, secret: str, now_us: int = 0) -> bool:
        """Whether this is a token for the environment, and whoever made it may still run code."""
        rows = await self._reader.rows(
            "SELECT t.hash FROM proxy_tokens t LEFT JOIN users u ON u.id = t.user_id"
            " WHERE t.id = ? AND t.environment = ?"
            " AND (t.user_id = '' OR (NOT u.is_disabled AND u.role != 'viewer'))"
            " AND NOT EXISTS"
            " (SELECT 1 FROM lineage l WHERE l.id = t.id AND l.ends_at_us BETWEEN 1 AND ?)",
            (key, environment, now_us),
        )
        return bool(rows) and hmac.compare_digest(rows[0][0], hash_of(secret))
