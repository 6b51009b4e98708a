"""Deferred deletions: rows that nothing shows any more, and that are deleted in bounded steps.

One thread applies all commands, so a command that deleted a million rows would hold up the lab.
Such a command only makes its rows unreachable, and records a kind of ``KINDS`` with a subject in
the table here. It does so with ``defer``, or a trigger does it with ``deferring``. The first step
follows within the same command, which finishes all small deletions. The leader proposes the others
(``housekeeping.py``), and other commands get their turns in between.

Three rules keep this invisible:

1. A query that could reach such rows leaves them out, with ``is_deferred`` or by a join.
2. A command that writes rows under a subject which may have been deleted calls ``finish`` first.
3. The newest record is worked on first. So what a step defers is done before that step goes on.

Keeping an array changes a row for each task, and so it uses the same steps.
"""

from __future__ import annotations

import sqlite3
from bisect import bisect_left
from collections.abc import Mapping
from itertools import accumulate
from typing import Final, Literal, NamedTuple

import msgspec

from hostd.store.change import Change, Domain
from hostd.store.files.stored_versions import PROTECT

STEP_WEIGHT: Final = 500
"""The work of one step. A plain row weighs 1, and so does each page of a large value."""
FEW_ROWS: Final = 20
"""``expire`` deletes up to so many rows without a record."""

TABLES = """
CREATE TABLE deferred_deletions (
    number   INTEGER PRIMARY KEY,        -- the order in which they were recorded
    kind     TEXT NOT NULL,              -- a key of KINDS
    subject  ANY NOT NULL,               -- an id, or a time
    is_new   INTEGER NOT NULL DEFAULT 1, -- 1: the command that is being applied has recorded it
    UNIQUE (subject, kind)
) STRICT;
"""


class Rows(NamedTuple):
    """The rows of one table that belong to a deletion."""

    table: str
    where: str
    """The condition, in which ``?1`` is the subject."""
    order: str
    """A total order that an index gives, so that all replicas take the same rows in a step."""
    weight: str = "1"
    key: str = "rowid"
    action: str = "DELETE FROM {}"
    """What is done to the rows. Afterwards they must not meet the condition any more."""

    def statement(self) -> str:
        """Return SQL that acts on the first ``?2`` rows."""
        return f"{self.action.format(self.table)} WHERE ({self.key}) IN ({self.first(self.key)})"

    def first(self, columns: str) -> str:
        """Return SQL that selects columns of the first ``?2`` rows."""
        chosen = f"WHERE {self.where} ORDER BY {self.order} LIMIT ?2"
        return f"SELECT {columns} FROM {self.table} {chosen}"  # noqa: S608 - constants


def _with_pages(*columns: str) -> str:
    return " + ".join(("1", *(f"coalesce(length({each}), 0) / 4096" for each in columns)))


_WITH_TRIGGERS: Final = "8"
"""The weight of a row whose triggers delete rows of many other tables."""
_ENDED_BEFORE: Final = "ended_at_us > 0 AND ended_at_us < ?1"
_BY_END: Final = "ended_at_us, rowid"

Kind = Literal[
    "dict",
    "queue",
    "volume",
    "job",
    "call",
    "artifacts",
    "schedule",
    "grantee",
    "versions to protect",
    "versions to release",
    "old objects",
    "old partitions",
    "old results",
    "old attempts",
    "old calls",
    "old sandboxes",
    "old single attempts",
    "old replies",
    "old answers",
]
KINDS: Final[Mapping[Kind, tuple[Rows, ...]]] = {
    # The subject of these is an id.
    "dict": (Rows("dict_entries", "dict_id = ?1", "position", _with_pages("key", "data")),),
    "queue": (
        Rows("queue_items", "queue_id = ?1", "partition, position", _with_pages("data")),
        Rows("queue_partitions", "queue_id = ?1", "partition"),
    ),
    "volume": (Rows("retired_versions", "volume_id = ?1", "version"),),
    "job": (
        Rows("job_attempts", "job_id = ?1", "position, number, rowid", _WITH_TRIGGERS),
        Rows("job_rank_files", "job_id = ?1", "position, rank", key="job_id, position, rank"),
        Rows("job_tasks", "job_id = ?1", "position", key="job_id, position"),
        Rows("job_volumes", "job_id = ?1", "follows_keep, rowid"),
        Rows("job_actions", "job_id = ?1", "position, code, at_us"),
    ),
    "call": (
        Rows("call_inputs", "call_id = ?1", "position", _with_pages("payload", "result")),
        Rows("failed_inputs", "call_id = ?1", "position", _with_pages("payload")),
    ),
    "artifacts": (Rows("artifacts", "call_id = ?1", "path"),),
    "schedule": (
        Rows("schedule_runs", "schedule_id = ?1", "due_at_us", key="schedule_id, due_at_us"),
    ),
    "grantee": (Rows("grants", "grantee = ?1", "subject", key="subject, grantee"),),
    "versions to protect": (
        Rows("job_volumes", "job_id = ?1 AND follows_keep = 0", "rowid", action=PROTECT),
    ),
    "versions to release": (
        Rows(
            "job_volumes",
            "job_id = ?1 AND follows_keep = 1",
            "rowid",
            action="UPDATE job_volumes SET follows_keep = 0, is_kept = 0",
        ),
    ),
    # The subject of these is a time. Their rows have expired, and need not be hidden.
    "old objects": (
        Rows(
            "objects",
            "expires_at_us > 0 AND expires_at_us < ?1",
            "expires_at_us, rowid",
            _WITH_TRIGGERS,
        ),
    ),
    "old partitions": (
        Rows("queue_partitions", "expires_at_us <= ?1", "expires_at_us, rowid", "1 + next - first"),
    ),
    "old results": (
        Rows(
            "calls INDEXED BY calls_with_results",
            f"{_ENDED_BEFORE} AND NOT is_expired",
            _BY_END,
            _WITH_TRIGGERS,
            action="UPDATE calls SET is_expired = 1",
        ),
        # The files go before the rows that say who may read them.
        Rows("artifacts", "blob != '' AND at_us < ?1", "at_us, rowid"),
        Rows("artifacts", "blob = '' AND at_us < ?1", "at_us, rowid"),
    ),
    "old attempts": (
        Rows(
            "attempts",
            f"{_ENDED_BEFORE} AND NOT EXISTS"  # noqa: S608 - constants
            " (SELECT 1 FROM calls WHERE id = work_id AND +calls.ended_at_us = 0)",
            _BY_END,
        ),
    ),
    "old calls": (
        Rows(
            "calls",
            # A client could bring the id again, so it stays taken while it has inputs.
            f"{_ENDED_BEFORE} AND NOT EXISTS"  # noqa: S608 - constants
            " (SELECT 1 FROM deferred_deletions WHERE subject = calls.id AND kind = 'call')",
            _BY_END,
            _WITH_TRIGGERS,
        ),
    ),
    "old sandboxes": (Rows("sandboxes", "ended_at_us < ?1", _BY_END, _WITH_TRIGGERS),),
    "old single attempts": (
        Rows(
            "job_attempts INDEXED BY single_attempts_by_end",
            "job_id = container_id AND ended_at_us BETWEEN 1 AND ?1",
            _BY_END,
            _WITH_TRIGGERS,
            action="DELETE FROM job_attempts",
        ),
    ),
    "old replies": (Rows("replies", "at_us < ?1", "at_us, rowid", _with_pages("reply")),),
    "old answers": (Rows("answers", "at_us < ?1", "at_us, rowid", _with_pages("answer")),),
}
"""The rows of each kind, in the order in which they are deleted."""


class ContinueDeletions(Change, frozen=True, kw_only=True):
    """Do one step of the deferred deletions."""


def deferring(kind: Kind, subject: str) -> str:
    """Return the statement that records a deletion. ``subject`` is SQL, such as ``old.id``."""
    return f"INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('{kind}', {subject})"  # noqa: S608


def is_deferred(kind: Kind, subject: str) -> str:
    """Return the condition that a subject's rows wait for their deletion. ``subject`` is SQL."""
    # The plus lets the index serve a subject that is a column of text.
    chosen = f"deferred.subject = +{subject} AND deferred.kind = '{kind}'"
    return f"EXISTS (SELECT 1 FROM deferred_deletions deferred WHERE {chosen})"  # noqa: S608


def defer(db: sqlite3.Connection, kind: Kind, subject: str | int) -> None:
    """Record a deletion."""
    db.execute(deferring(kind, "?"), (subject,))


def cancel(db: sqlite3.Connection, kind: Kind, subject: str) -> None:
    """Leave undone what remains of a record, because a later command has reversed it."""
    db.execute("DELETE FROM deferred_deletions WHERE subject = ? AND kind = ?", (subject, kind))


def expire(db: sqlite3.Connection, kind: Kind, before_us: int) -> None:
    """Delete the rows that have expired since the last such command, which are usually few."""
    (rows,) = KINDS[kind]
    if db.execute(rows.statement(), (before_us, FEW_ROWS)).rowcount == FEW_ROWS:
        defer(db, kind, before_us)


def finish(db: sqlite3.Connection, subject: str) -> None:
    """Delete all that is left under an id, in the rare case that the id is used again."""
    sql = "SELECT number, kind FROM deferred_deletions WHERE subject = ? ORDER BY number"
    for number, kind in db.execute(sql, (subject,)).fetchall():
        for rows in KINDS[kind]:
            db.execute(rows.statement(), (subject, -1))
        db.execute("DELETE FROM deferred_deletions WHERE number = ?", (number,))


def has_deferred(db: sqlite3.Connection) -> bool:
    """Return whether ``ContinueDeletions`` has something to do."""
    return _newest(db) is not None


def begin_new(db: sqlite3.Connection) -> None:
    """Do the first step of the deletions that the command just applied has recorded."""
    newest = _newest(db)
    if newest is not None and newest.is_new:
        _step(db, only_new=True)


class _Record(NamedTuple):
    number: int
    kind: Kind
    subject: str | int
    is_new: bool


def _newest(db: sqlite3.Connection) -> _Record | None:
    row = db.execute("SELECT * FROM deferred_deletions ORDER BY number DESC LIMIT 1").fetchone()
    return None if row is None else _Record(*row)


def _step(db: sqlite3.Connection, *, only_new: bool) -> None:
    left = STEP_WEIGHT
    while left > 0 and (record := _newest(db)) is not None and (record.is_new or not only_new):
        weight = _delete_some(db, record, left)
        if not weight:
            db.execute("DELETE FROM deferred_deletions WHERE number = ?", (record.number,))
        left -= weight or 1
    db.execute(
        "UPDATE deferred_deletions SET is_new = 0 WHERE number > coalesce("
        " (SELECT number FROM deferred_deletions WHERE NOT is_new ORDER BY number DESC LIMIT 1), 0)"
    )


def _delete_some(db: sqlite3.Connection, record: _Record, weight_max: int) -> int:
    """Delete rows of the first table that has any left, and return their weight."""
    for rows in KINDS[record.kind]:
        # One row for all weights, because the thread waits for the GIL after each row.
        sql = f"SELECT json_group_array(weight) FROM ({rows.first(f'{rows.weight} AS weight')})"  # noqa: S608
        (text,) = db.execute(sql, (record.subject, weight_max)).fetchone()
        if sums := list(accumulate(msgspec.json.decode(text, type=list[int]))):
            count = min(bisect_left(sums, weight_max) + 1, len(sums))
            db.execute(rows.statement(), (record.subject, count))
            return sums[count - 1]
    return 0


def _continue(db: sqlite3.Connection, _index: int, _command: ContinueDeletions) -> None:
    _step(db, only_new=False)


DOMAIN = Domain(tables=TABLES, commands={ContinueDeletions: _continue})
