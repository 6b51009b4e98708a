"""The sign-in links that were used and the sessions that were signed out.

Links and cookies are signed statements, which are not stored. Only their nonces are, once they must
count no longer, and until the statements have expired by themselves.
"""

from __future__ import annotations

import sqlite3

from hostd.store.access.lineage import end_orphans
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE spent_nonces (
    id          TEXT PRIMARY KEY,   -- a link's nonce, or the id of a session
    claim       TEXT NOT NULL,      -- of the request that has spent it
    ends_at_us  INTEGER NOT NULL    -- when the statement expires
) STRICT, WITHOUT ROWID;
"""
KEPT_US = 7 * 86_400 * 1_000_000
"""A row outlasts its statement by this much, in case a clock was ahead and is set back."""


class SpendNonce(Change, frozen=True, kw_only=True):
    """Use up a link, or end a session. Answers whether this request was the first to do so."""

    id: str
    claim: str
    """A random text, by which a command that is applied twice recognises itself."""
    ends_at_us: int


def _spend(db: sqlite3.Connection, _index: int, command: SpendNonce) -> bool:
    db.execute("DELETE FROM spent_nonces WHERE ends_at_us < ?", (command.at_us - KEPT_US,))
    row = command.id, command.claim, command.ends_at_us
    db.execute("INSERT OR IGNORE INTO spent_nonces VALUES (?, ?, ?)", row)
    end_orphans(db)
    (claim,) = db.execute("SELECT claim FROM spent_nonces WHERE id = ?", (command.id,)).fetchone()
    return bool(claim == command.claim)


DOMAIN = Domain(tables=TABLES, commands={SpendNonce: _spend})


class Nonces:
    """Answers whether a link or a session still counts."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def is_spent(self, nonce: str) -> bool:
        """Return whether the link was used, or the session was signed out."""
        return bool(await self._reader.rows("SELECT 1 FROM spent_nonces WHERE id = ?", (nonce,)))
