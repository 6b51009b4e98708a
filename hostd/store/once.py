"""Commands that take effect once, however often a client repeats the request that makes them.

``Once`` wraps any other command. The command and the answer to its request are written in one
transaction, so a later leader knows both or neither.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from hostd.errors import AlreadyExistsError
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import expire
from hostd.store.reading import Reader

KEPT_US = 3_600 * 1_000_000
"""Longer than any client repeats a request: code in containers waits longest."""

TABLES = """
CREATE TABLE answers (
    request_id  TEXT PRIMARY KEY,
    at_us       INTEGER NOT NULL,      -- when the request took effect
    answer      BLOB NOT NULL          -- JSON
) STRICT;
CREATE INDEX answers_by_time ON answers (at_us);
"""

ApplyEncoded = Callable[[sqlite3.Connection, int, bytes], object]


class Once(Change, frozen=True, kw_only=True):
    """Apply a command and keep its answer. Rejected when the request has an answer already."""

    request_id: str
    command: msgspec.Raw
    answer: Any = None
    """What a repeated request gets; None: what the command returns."""


def _once(apply: ApplyEncoded, db: sqlite3.Connection, index: int, once: Once) -> object:
    oldest_us = once.at_us - KEPT_US
    sql = "SELECT 1 FROM answers WHERE request_id = ? AND at_us >= ?"
    if db.execute(sql, (once.request_id, oldest_us)).fetchone() is not None:
        raise Reject(AlreadyExistsError("this request has taken effect already"))
    result = apply(db, index, bytes(once.command))
    answer = msgspec.json.encode(result if once.answer is None else once.answer)
    expire(db, "old answers", oldest_us)
    row = once.request_id, once.at_us, answer
    db.execute("INSERT OR REPLACE INTO answers VALUES (?, ?, ?)", row)
    return result


def domain(apply: ApplyEncoded) -> Domain:
    """The domain of ``Once``; ``apply`` does the wrapped command, of whatever domain it is."""
    return Domain(tables=TABLES, commands={Once: partial(_once, apply)})


class Answers:
    """The answers to requests that have taken effect."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, request_id: str, now_us: int) -> bytes | None:
        """The answer as JSON; None: the request has changed nothing, or long ago."""
        sql = "SELECT answer FROM answers WHERE request_id = ? AND at_us >= ?"
        rows = await self._reader.rows(sql, (request_id, now_us - KEPT_US))
        return bytes(rows[0][0]) if rows else None
