"""Users' default targets, and the messages about jobs that their targets have not taken yet.

The leader turns the rows of ``job_notices`` into messages, one for each target that wants the
event. The messages of one owner to one target are a *lane*: they go in order, and fail together.
"""

from __future__ import annotations

import sqlite3
from typing import Literal, NamedTuple

import msgspec

from hostd.model.jobs import JobEvent
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE notify_defaults (
    owner    TEXT PRIMARY KEY,   -- as in owners
    targets  TEXT NOT NULL       -- JSON; texts of --notify
) STRICT, WITHOUT ROWID;

CREATE TABLE notifications (
    number     INTEGER PRIMARY KEY AUTOINCREMENT,
    owner      TEXT NOT NULL,
    target     TEXT NOT NULL,
    event      TEXT NOT NULL,      -- JSON of Event
    attempts   INTEGER NOT NULL,
    due_at_us  INTEGER NOT NULL,
    failure    TEXT NOT NULL       -- of the last attempt
) STRICT;
CREATE INDEX notifications_by_lane ON notifications (owner, target, number, due_at_us);
CREATE INDEX notifications_by_time ON notifications (due_at_us, owner, target);

CREATE TABLE notifications_lost (  -- the last ones of each owner that were given up
    number   INTEGER PRIMARY KEY AUTOINCREMENT,
    owner    TEXT NOT NULL,
    target   TEXT NOT NULL,
    job_id   TEXT NOT NULL,        -- of the first message
    count    INTEGER NOT NULL,
    failure  TEXT NOT NULL,
    at_us    INTEGER NOT NULL
) STRICT;

CREATE TRIGGER notify_defaults_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM notify_defaults WHERE owner = old.name;
    DELETE FROM notifications_lost WHERE owner = old.name;
END;
"""
LOST_KEPT = 20


class Event(msgspec.Struct, frozen=True):
    """What has happened to a job; or to something else: ``job_id`` is its id, or its app's."""

    event: JobEvent | Literal["idle", "unsaved", "trimmed", "late", "stuck", "recovered"]
    job_id: str
    name: str
    owner: str
    reason: str
    exit_status: int | None
    at_us: int
    subject: Literal["job", "function", "backup", "container", "volume", "workspace"] = "job"


class SetNotifyDefault(Change, frozen=True, kw_only=True):
    """Where an owner's jobs notify that name no target; empty: nowhere."""

    owner: str
    targets: tuple[str, ...]


class QueueNotifications(Change, frozen=True, kw_only=True):
    """Replace the notices up to a number by messages; those of a notice that is gone are not."""

    through: int
    messages: tuple[tuple[int, str, Event], ...]
    """The notice's number, a target, and what it is told."""


class SettleNotifications(Change, frozen=True, kw_only=True):
    """An attempt for a lane; the proposer learns how many messages were given up."""

    owner: str
    target: str
    due_by_us: int
    """It was about the messages that were due by then."""
    taken_through: int
    """Of these, the target has taken those up to this number."""
    failure: str = ""
    """Why it has not taken the others."""
    delays_us: tuple[int, ...] = ()
    """Before the second attempt, the third and so on; after the last they are given up."""


_DUE = "owner = ?1 AND target = ?2 AND due_at_us <= ?3"
_FIRST = "min(number), json_extract(event, '$.job_id'), count(*)"


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _set_default(db: sqlite3.Connection, _index: int, command: SetNotifyDefault) -> None:
    row = command.owner, _json(command.targets)
    db.execute("INSERT OR REPLACE INTO notify_defaults VALUES (?, ?)", row)


def _queue(db: sqlite3.Connection, _index: int, command: QueueNotifications) -> None:
    db.executemany(
        "INSERT INTO notifications SELECT NULL, ?, ?, ?, 0, ?, '' FROM job_notices"
        " WHERE number = ?",
        (
            (event.owner, target, _json(event), command.at_us, number)
            for number, target, event in command.messages
        ),
    )
    db.execute("DELETE FROM job_notices WHERE number <= ?", (command.through,))


def _settle(db: sqlite3.Connection, _index: int, command: SettleNotifications) -> int:
    lane = command.owner, command.target, command.due_by_us
    taken = *lane, command.taken_through
    db.execute(f"DELETE FROM notifications WHERE {_DUE} AND number <= ?4", taken)  # noqa: S608
    if not command.failure:
        return 0
    spent = f"FROM notifications WHERE {_DUE} AND attempts >= ?4", (*lane, len(command.delays_us))
    _, job_id, count = db.execute(f"SELECT {_FIRST} {spent[0]}", spent[1]).fetchone()
    if count:
        db.execute(f"DELETE {spent[0]}", spent[1])
        lost = *lane[:2], job_id, count, command.failure, command.at_us
        db.execute("INSERT INTO notifications_lost VALUES (NULL, ?, ?, ?, ?, ?, ?)", lost)
        db.execute(
            "DELETE FROM notifications_lost WHERE number IN (SELECT number FROM notifications_lost"
            " WHERE owner = ? ORDER BY number DESC LIMIT -1 OFFSET ?)",
            (command.owner, LOST_KEPT),
        )
    db.execute(
        "UPDATE notifications SET failure = ?4, attempts = attempts + 1,"  # noqa: S608
        f" due_at_us = ?5 + json_extract(?6, '$[' || attempts || ']') WHERE {_DUE}",
        (*lane, command.failure, command.at_us, _json(command.delays_us)),
    )
    return int(count)


DOMAIN = Domain(
    tables=TABLES,
    commands={
        SetNotifyDefault: _set_default,
        QueueNotifications: _queue,
        SettleNotifications: _settle,
    },
)


class Notice(NamedTuple):
    """An event of a job that names targets, or whose owner has a default."""

    number: int
    event: Event
    texts: list[str]
    default: list[str]


class FailureRow(NamedTuple):
    """Messages that a target has not taken."""

    target: str
    job_id: str
    messages: int
    failure: str
    at_us: int
    is_given_up: bool


class Notifications:
    """Reads the tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def default_of(self, owner: str) -> list[str]:
        """An owner's default targets."""
        sql = "SELECT targets FROM notify_defaults WHERE owner = ?"
        rows = await self._reader.rows(sql, (owner,))
        return msgspec.json.decode(rows[0][0], type=list[str]) if rows else []

    async def notices(self, *, limit: int) -> tuple[int, list[Notice]]:
        """The last number of the oldest notices, or 0; and those of them that may be wanted."""
        sql = "SELECT max(number) FROM (SELECT number FROM job_notices ORDER BY number LIMIT ?)"
        if not (through := (await self._reader.rows(sql, (limit,)))[0][0]):
            return 0, []
        rows = await self._reader.rows(
            "SELECT n.number, n.event, j.id, j.name, j.owner, n.reason,"
            " iif(n.event = 'preempted', NULL, j.exit_status), n.at_us,"
            " coalesce(json_extract(j.program, '$.notify'), '[]') AS own,"
            " coalesce(d.targets, '[]') AS usual"
            " FROM job_notices n CROSS JOIN jobs j ON j.id = n.job_id"
            " LEFT JOIN notify_defaults d ON d.owner = j.owner"
            " WHERE n.number <= ? AND (own != '[]' OR usual != '[]') ORDER BY n.number",
            (through,),
        )
        decode = msgspec.json.decode
        return through, [
            Notice(row[0], Event(*row[1:8]), decode(row[8]), decode(row[9])) for row in rows
        ]

    async def due_lanes(self, now_us: int) -> list[tuple[str, str]]:
        """Owner and target of the lanes that have a message due, the longest waiting first."""
        rows = await self._reader.rows(
            "SELECT owner, target FROM notifications INDEXED BY notifications_by_time"
            " WHERE due_at_us <= ? GROUP BY owner, target ORDER BY min(due_at_us)",
            (now_us,),
        )
        return [(row[0], row[1]) for row in rows]

    async def due(
        self, owner: str, target: str, now_us: int, *, limit: int
    ) -> list[tuple[int, Event]]:
        """The first messages of a lane that are due, with their numbers."""
        rows = await self._reader.rows(
            f"SELECT number, event FROM notifications WHERE {_DUE} ORDER BY number LIMIT ?4",  # noqa: S608
            (owner, target, now_us, limit),
        )
        return [(row[0], msgspec.json.decode(row[1], type=Event)) for row in rows]

    async def due_counts(self, owner: str, target: str, now_us: int) -> tuple[int, dict[str, int]]:
        """The last number of a lane's messages that are due, and how many tell of each event."""
        rows = await self._reader.rows(
            "SELECT json_extract(event, '$.event'), count(*), max(number)"  # noqa: S608
            f" FROM notifications WHERE {_DUE} GROUP BY 1",
            (owner, target, now_us),
        )
        return max((row[2] for row in rows), default=0), {row[0]: row[1] for row in rows}

    async def failures(self, owner: str) -> list[FailureRow]:
        """An owner's messages that are tried again, by lane; then those that were given up."""
        waiting = await self._reader.rows(
            f"SELECT target, {_FIRST}, failure, due_at_us FROM notifications"  # noqa: S608
            " WHERE owner = ? AND attempts > 0 GROUP BY target",
            (owner,),
        )
        lost = await self._reader.rows(
            "SELECT target, job_id, count, failure, at_us FROM notifications_lost"
            " WHERE owner = ? ORDER BY number DESC",
            (owner,),
        )
        return [
            *(FailureRow._make((row[0], *row[2:], False)) for row in waiting),
            *(FailureRow._make((*row, True)) for row in lost),
        ]
