"""How many requests and tokens each person has had of each served model, day by day.

The leader counts in memory and writes its totals. Each of its lives has rows of its own, and a
total only grows, so a command may be repeated.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.store.change import Change, Domain

TABLES = """
CREATE TABLE model_usage_days (
    day            INTEGER NOT NULL,   -- since the epoch, UTC
    owner          TEXT NOT NULL,      -- whose key it was; empty: a key without a user
    model          TEXT NOT NULL,
    counter        TEXT NOT NULL,      -- names the daemon's life that has counted this row
    group_name     TEXT NOT NULL,      -- of the owner at the first request; empty: none
    requests       INTEGER NOT NULL,
    input_tokens   INTEGER NOT NULL,
    output_tokens  INTEGER NOT NULL,
    PRIMARY KEY (day, owner, model, counter)
) STRICT, WITHOUT ROWID;
"""


class ModelTotal(msgspec.Struct, frozen=True, array_like=True):
    """All that one counter has seen of a person and a model on one day."""

    day: int
    owner: str
    model: str
    requests: int = 0
    input_tokens: int = 0
    output_tokens: int = 0


class RecordModelUsage(Change, frozen=True, kw_only=True):
    """This counter has reached these totals."""

    counter: str
    totals: tuple[ModelTotal, ...]


def _record(db: sqlite3.Connection, _index: int, command: RecordModelUsage) -> None:
    db.executemany(
        "INSERT INTO model_usage_days VALUES (?2, ?3, ?4, ?1, coalesce("
        " (SELECT group_name FROM shares WHERE kind = 'user' AND name = ?3), ''), ?5, ?6, ?7)"
        " ON CONFLICT DO UPDATE SET requests = max(requests, ?5),"
        " input_tokens = max(input_tokens, ?6), output_tokens = max(output_tokens, ?7)",
        [(command.counter, *msgspec.structs.astuple(each)) for each in command.totals],
    )


DOMAIN = Domain(tables=TABLES, commands={RecordModelUsage: _record})
