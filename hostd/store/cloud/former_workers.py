"""Removed workers: their rows are dropped when their certificates have ended.

A removed member's row stays for ever: it has the CA's key, and renews its certificate by itself.
"""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

KEPT_US = 367 * 86_400 * 1_000_000
"""Longer than a certificate lasts that was renewed at the last moment."""

TABLES = """
CREATE TABLE former_workers (
    id           TEXT PRIMARY KEY,  -- hosts.id
    noted_at_us  INTEGER NOT NULL   -- soon after its removal
) STRICT;
"""

_UNNOTED = (
    "hosts WHERE role = 'worker' AND state = 'removed'"
    " AND id NOT IN (SELECT id FROM former_workers)"
)
_ENDED = f"former_workers WHERE noted_at_us < ? - {KEPT_US}"


class ExpireWorkers(Change, frozen=True, kw_only=True):
    """Note the workers that were removed, and forget those that were noted long ago."""


def _expire(db: sqlite3.Connection, _index: int, command: ExpireWorkers) -> None:
    now = (command.at_us,)
    db.execute(f"INSERT INTO former_workers SELECT id, ? FROM {_UNNOTED}", now)  # noqa: S608
    db.execute(f"DELETE FROM hosts WHERE id IN (SELECT id FROM {_ENDED})", now)  # noqa: S608
    db.execute(f"DELETE FROM {_ENDED}", now)  # noqa: S608


DOMAIN = Domain(tables=TABLES, commands={ExpireWorkers: _expire})


class FormerWorkers:
    """What the state knows about them."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def is_due(self, now_us: int) -> bool:
        """Whether ``ExpireWorkers`` would change anything."""
        sql = f"SELECT 1 FROM {_UNNOTED} UNION ALL SELECT 1 FROM {_ENDED} LIMIT 1"  # noqa: S608
        return bool(await self._reader.rows(sql, (now_us,)))
