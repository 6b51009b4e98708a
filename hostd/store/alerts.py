"""The problems of apps that their owners have been told of: a new leader does not repeat them."""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.store.change import Change, Domain
from hostd.store.notifications import Event

TABLES = """
CREATE TABLE alerts (
    key    TEXT PRIMARY KEY,   -- function and kind of problem
    at_us  INTEGER NOT NULL    -- of the failure that was told
) STRICT, WITHOUT ROWID;
"""
KEPT_US = 45 * 86_400 * 1_000_000
"""Longer than the call of a failed schedule is known."""


class RaiseAlert(Change, frozen=True, kw_only=True):
    """Queue messages about a failure, unless one of its key was told lately; True: it is news."""

    key: str
    event: Event
    targets: tuple[str, ...]
    quiet_us: int
    """Failures within so long after the one that was told are no news."""


def _raise(db: sqlite3.Connection, _index: int, command: RaiseAlert) -> bool:
    event = command.event
    told = db.execute("SELECT at_us FROM alerts WHERE key = ?", (command.key,)).fetchone()
    if told is not None and event.at_us < told[0] + command.quiet_us:
        return False
    db.execute("DELETE FROM alerts WHERE at_us < ?", (command.at_us - KEPT_US,))
    db.execute("INSERT OR REPLACE INTO alerts VALUES (?, ?)", (command.key, event.at_us))
    text = msgspec.json.encode(event).decode()
    db.executemany(
        "INSERT INTO notifications VALUES (NULL, ?, ?, ?, 0, ?, '')",
        ((event.owner, target, text, command.at_us) for target in command.targets),
    )
    return True


DOMAIN = Domain(tables=TABLES, commands={RaiseAlert: _raise})
