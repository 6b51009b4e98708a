"""Answers that are kept for a while, so that a client that lost one can ask again.

A command whose repetition would do harm (append, take, pop) carries a request id that its client
made. The first time its answer is kept under that id; when it comes again, that answer is all that
happens. Kept for as long as clients try, by the times inside the commands.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable
from typing import Any

import msgspec

from hostd.errors import ConflictError
from hostd.store.change import Domain, Reject
from hostd.store.engine.deferred_deletions import expire

KEPT_US = 40 * 60 * 1_000_000
"""Code in containers tries for half an hour; a leader's clock may be some minutes off."""

TABLES = """
CREATE TABLE replies (
    request_id  TEXT PRIMARY KEY,      -- made by the client for one operation
    at_us       INTEGER NOT NULL,      -- when it was answered first
    reply       BLOB NOT NULL,         -- msgpack of the answer
    blobs       TEXT NOT NULL          -- JSON list of the blobs the answer names
) STRICT;
CREATE INDEX replies_by_time ON replies (at_us);
"""

DOMAIN = Domain(tables=TABLES, commands={})


def recall[T](db: sqlite3.Connection, request_id: str, kind: type[T]) -> T | None:
    """The answer this request got before, or None.

    Raises:
        Reject: the id was used for something else.
    """
    row = db.execute("SELECT reply FROM replies WHERE request_id = ?", (request_id,)).fetchone()
    if row is None:
        return None
    try:
        return msgspec.msgpack.decode(row[0], type=kind)
    except msgspec.ValidationError:
        text = f"request id {request_id} was used for another operation"
        raise Reject(ConflictError(text)) from None


def remember(
    db: sqlite3.Connection, request_id: str, at_us: int, reply: Any, blobs: Iterable[str] = ()
) -> None:
    """Keep an answer, and forget those that nobody will ask for any more."""
    expire(db, "old replies", at_us - KEPT_US)
    names = msgspec.json.encode(list(blobs)).decode()
    db.execute(
        "INSERT OR REPLACE INTO replies (request_id, at_us, reply, blobs) VALUES (?, ?, ?, ?)",
        (request_id, at_us, msgspec.msgpack.encode(reply), names),
    )
