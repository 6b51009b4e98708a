"""Webhooks that tell of the end of durable calls: an outbox.

A row is written with its call and becomes due in the transaction that ends the call, so no restart
and no change of the leader loses it. It is deleted with its call (``calls.py``).
"""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass
from typing import Literal

import msgspec

from hostd.ids import CallId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE callbacks (
    call_id    TEXT PRIMARY KEY,  -- calls.id
    url        TEXT NOT NULL,
    secrets    TEXT NOT NULL,     -- JSON; ids or sealed variables, one of which has the key
    attempts   INTEGER NOT NULL,  -- how many were made
    due_at_us  INTEGER NOT NULL,  -- of the next one; 0: the call is open, or none will follow
    failure    TEXT NOT NULL      -- of the last one; empty: it succeeded
) STRICT;
CREATE INDEX callbacks_due ON callbacks (due_at_us) WHERE due_at_us > 0;
CREATE TRIGGER callbacks_of_ended AFTER UPDATE OF ended_at_us ON calls
WHEN old.ended_at_us = 0 AND new.ended_at_us > 0 BEGIN
    UPDATE callbacks SET due_at_us = new.ended_at_us WHERE call_id = new.id;
END;
CREATE TRIGGER callback_goes_with_call AFTER DELETE ON calls BEGIN
    DELETE FROM callbacks WHERE call_id = old.id;
END;
"""


class Callback(msgspec.Struct, frozen=True, array_like=True):
    """Whom to tell, and the secrets of the function."""

    url: str
    secrets: tuple[str, ...]


class RecordCallbackAttempt(Change, frozen=True, kw_only=True):
    """How an attempt went; fields as the columns of the table."""

    call_id: CallId
    attempts: int
    due_at_us: int
    failure: str


def add_callback(db: sqlite3.Connection, call_id: CallId, callback: Callback) -> None:
    """A part of the command that writes the call."""
    secrets = msgspec.json.encode(callback.secrets).decode()
    db.execute("INSERT INTO callbacks VALUES (?, ?, ?, 0, 0, '')", (call_id, callback.url, secrets))


def _record(db: sqlite3.Connection, _index: int, command: RecordCallbackAttempt) -> object:
    db.execute(
        "UPDATE callbacks SET attempts = ?1, due_at_us = ?2, failure = ?3"
        " WHERE call_id = ?4 AND attempts < ?1",
        (command.attempts, command.due_at_us, command.failure, command.call_id),
    )
    return None


DOMAIN = Domain(tables=TABLES, commands={RecordCallbackAttempt: _record})


@dataclass(frozen=True, slots=True)
class CallbackRow:
    """A webhook; fields as the columns of the table."""

    call_id: CallId
    url: str
    secrets: str
    attempts: int
    due_at_us: int
    failure: str

    @property
    def state(self) -> Literal["pending", "delivered", "failed"]:
        """Pending until it was delivered or given up."""
        if self.due_at_us or not self.attempts:
            return "pending"
        return "failed" if self.failure else "delivered"


class Callbacks:
    """What the state knows about webhooks."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, call_id: str) -> CallbackRow | None:
        """That of a call."""
        rows = await self._reader.rows("SELECT * FROM callbacks WHERE call_id = ?", (call_id,))
        return CallbackRow(*rows[0]) if rows else None

    async def due(self, now_us: int, *, limit: int) -> list[CallbackRow]:
        """Those whose next attempt is due, the oldest first."""
        rows = await self._reader.rows(
            "SELECT * FROM callbacks WHERE due_at_us > 0 AND due_at_us <= ?"
            " ORDER BY due_at_us LIMIT ?",
            (now_us, limit),
        )
        return [CallbackRow(*row) for row in rows]
