"""The failing functions and schedules whose people have been notified, until they recover."""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.store.change import Change, Domain
from hostd.store.notifications import Event
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE reported_problems (
    id  TEXT PRIMARY KEY  -- of a function, or of a scheduled job
) STRICT, WITHOUT ROWID;
"""


class ReportProblem(Change, frozen=True, kw_only=True):
    """Record that something fails or has recovered, and queue the messages if that is news.

    The proposer learns whether it was news.
    """

    id: str
    is_failing: bool
    messages: tuple[tuple[str, Event], ...] = ()
    """Each has a target, and what it is sent."""


def _report(db: sqlite3.Connection, _index: int, command: ReportProblem) -> bool:
    if command.is_failing:
        changed = db.execute("INSERT OR IGNORE INTO reported_problems VALUES (?)", (command.id,))
    else:
        changed = db.execute("DELETE FROM reported_problems WHERE id = ?", (command.id,))
    if changed.rowcount == 0:
        return False
    db.execute("UPDATE schedules SET unreported_us = NULL WHERE function_id = ?", (command.id,))
    db.executemany(
        "INSERT INTO notifications VALUES (NULL, ?, ?, ?, 0, ?, '')",
        (
            (event.owner, target, msgspec.json.encode(event).decode(), command.at_us)
            for target, event in command.messages
        ),
    )
    return True


DOMAIN = Domain(tables=TABLES, commands={ReportProblem: _report})


class ReportedProblems:
    """What the state knows about reported problems."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def ids(self) -> set[str]:
        """Return the functions and scheduled jobs that were last reported as failing."""
        return {row[0] for row in await self._reader.rows("SELECT id FROM reported_problems")}
