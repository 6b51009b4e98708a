"""What a credential was made with: it ends when that is revoked, removed or lowered.

Credentials are tokens of users, proxy auth tokens, join tokens and invitations. One that was made
on a host's socket or with ``api-token`` has no row here, and neither has the token of somebody who
has accepted an admin's invitation.
"""

from __future__ import annotations

import json
import sqlite3

from hostd.model import Role, may
from hostd.store.change import Change, Domain

TABLES = """
CREATE TABLE lineage (
    id          TEXT NOT NULL,      -- of the credential
    maker       TEXT NOT NULL,      -- users.id, user_tokens.id, or the id of a session
    role        TEXT NOT NULL,      -- the least that the maker's user must stay
    ends_at_us  INTEGER NOT NULL,   -- of what it was made with; 0: never
    PRIMARY KEY (id, maker)
) STRICT;
"""
SESSION_PREFIX = "se-"
_CREDENTIALS = ("user_tokens", "proxy_tokens", "join_tokens", "invitations")
_MAKERS = """
SELECT l.id, l.role, u.role, u.is_disabled FROM lineage l
LEFT JOIN user_tokens t ON t.id = l.maker
LEFT JOIN users u ON u.id = coalesce(t.user_id, l.maker)
WHERE l.maker != '' AND (l.maker NOT LIKE 'se-%' OR l.maker IN (SELECT id FROM spent_nonces))
"""
"""A session has no user here, so it is listed, as a maker that is gone, once it has signed out."""
_MAKERS_OF_ONE = """
SELECT l.maker, u.name, coalesce(t.inviters, '[]') FROM lineage l
LEFT JOIN user_tokens t ON t.id = l.maker JOIN users u ON u.id = coalesce(t.user_id, l.maker)
WHERE l.id = ? ORDER BY l.maker
"""


class Derive(Change, frozen=True, kw_only=True):
    """Let a credential end with its makers; answers whether they all still count."""

    id: str
    makers: dict[str, Role]
    ends_at_us: int


def _derive(db: sqlite3.Connection, _index: int, command: Derive) -> bool:
    makers = command.makers or {"": "viewer"}
    db.executemany(
        "INSERT OR REPLACE INTO lineage VALUES (?, ?, ?, ?)",
        [(command.id, maker, role, command.ends_at_us) for maker, role in makers.items()],
    )
    end_orphans(db)
    return db.execute("SELECT 1 FROM lineage WHERE id = ?", (command.id,)).fetchone() is not None


def end_orphans(db: sqlite3.Connection) -> None:
    """Delete the credentials whose makers count no longer, and those that were made with them.

    What a disabled user has made for themselves only rests, since nothing of theirs is accepted.
    """
    living = " UNION ALL ".join(f"SELECT id FROM {table}" for table in _CREDENTIALS)  # noqa: S608
    while True:
        db.execute(f"DELETE FROM lineage WHERE id NOT IN ({living})")  # noqa: S608
        orphans = [
            (credential,)
            for credential, least, role, is_disabled in db.execute(_MAKERS)
            if role is None or not may(role, least) or (is_disabled and least == "admin")
        ]
        if not orphans:
            return
        for table in _CREDENTIALS:
            db.executemany(f"DELETE FROM {table} WHERE id = ?", orphans)  # noqa: S608


def people_behind(db: sqlite3.Connection, credential: str) -> list[str]:
    """Return the names of who has made a credential, and of all who have let that person in."""
    names, credentials = [], [credential]
    for each in credentials:
        for maker, name, inviters in db.execute(_MAKERS_OF_ONE, (each,)).fetchall():
            names += [name, *json.loads(inviters)]
            if maker not in credentials:
                credentials.append(maker)
    return list(dict.fromkeys(names))


DOMAIN = Domain(tables=TABLES, commands={Derive: _derive})
