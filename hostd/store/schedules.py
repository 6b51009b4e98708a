"""Schedules of deployed functions: their state, and the last times at which they were due."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import AppId, CallId, FunctionId
from hostd.model import FunctionSpec, Schedule
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE schedules (
    function_id    TEXT PRIMARY KEY,     -- functions.id
    app_id         TEXT NOT NULL,        -- apps.id
    environment    TEXT NOT NULL,        -- of the app
    function       TEXT NOT NULL,        -- app.function, for people
    schedule       TEXT NOT NULL,        -- JSON of model.Schedule
    anchor_us      INTEGER NOT NULL,     -- periods are counted from here
    considered_us  INTEGER NOT NULL,     -- what was due until then is done with
    is_paused      INTEGER NOT NULL,     -- 0, 1
    last_call_id   TEXT                  -- the call it began last; NULL: none yet
) STRICT;

CREATE TABLE schedule_fires (
    function_id    TEXT NOT NULL,        -- schedules.function_id
    due_at_us      INTEGER NOT NULL,     -- when it was due
    at_us          INTEGER NOT NULL,     -- when that was noticed: later after a standstill
    call_id        TEXT,                 -- the call it began; NULL: it was skipped
    outcome        TEXT NOT NULL,        -- started, skipped, by hand
    PRIMARY KEY (function_id, due_at_us)
) STRICT;
"""

FIRES_KEPT = 200
"""Of each schedule."""

Outcome = Literal["started", "skipped", "by hand"]

# --- commands -------------------------------------------------------------------------------------


class PauseSchedule(Change, frozen=True, kw_only=True):
    """Stop or resume a schedule. What is due while it is paused is left out."""

    function_id: FunctionId
    is_paused: bool


class RecordFire(Change, frozen=True, kw_only=True):
    """A schedule was due, and this came of it. Nothing when it is gone."""

    function_id: FunctionId
    due_at_us: int
    call_id: CallId | None
    outcome: Outcome


# --- what they do ---------------------------------------------------------------------------------


def replace_schedules(
    db: sqlite3.Connection,
    app_id: str,
    specs: Sequence[FunctionSpec],
    ids: Mapping[str, FunctionId],
    *,
    app: str,
    environment: str,
    at_us: int,
) -> None:
    """Let an app have the schedules of its new version.

    Periods begin anew. A cron expression that stays is not disturbed, nor is a pause.
    """
    found = db.execute(
        "SELECT function_id, schedule, considered_us, is_paused, last_call_id FROM schedules"
        " WHERE app_id = ?",
        (app_id,),
    )
    old = {row[0]: row[1:] for row in found}
    db.execute("DELETE FROM schedules WHERE app_id = ?", (app_id,))
    for spec in specs:
        if spec.schedule is None:
            continue
        text = msgspec.json.encode(spec.schedule).decode()
        was, considered_us, is_paused, last = old.get(ids[spec.name], ("", 0, 0, None))
        stays = was == text and spec.schedule.cron is not None
        db.execute(
            "INSERT INTO schedules VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (
                ids[spec.name],
                app_id,
                environment,
                f"{app}.{spec.name}",
                text,
                at_us,
                considered_us if stays else at_us,
                is_paused,
                last,
            ),
        )


def drop_schedules(db: sqlite3.Connection, app_id: str) -> None:
    """The app has stopped."""
    db.execute(
        "DELETE FROM schedule_fires WHERE function_id IN"
        " (SELECT function_id FROM schedules WHERE app_id = ?)",
        (app_id,),
    )
    db.execute("DELETE FROM schedules WHERE app_id = ?", (app_id,))


def _pause(db: sqlite3.Connection, _index: int, command: PauseSchedule) -> object:
    found = db.execute(
        "SELECT is_paused FROM schedules WHERE function_id = ?", (command.function_id,)
    ).fetchone()
    if found is None:
        raise Reject(NotFoundError(f"function {command.function_id} has no schedule"))
    if bool(found[0]) != command.is_paused:
        db.execute(
            "UPDATE schedules SET is_paused = ?, considered_us = max(considered_us, ?)"
            " WHERE function_id = ?",
            (int(command.is_paused), command.at_us, command.function_id),
        )
    return None


def _record_fire(db: sqlite3.Connection, _index: int, command: RecordFire) -> object:
    # By hand, nothing that is due is done with.
    considered_us = 0 if command.outcome == "by hand" else command.at_us
    changed = db.execute(
        "UPDATE schedules SET considered_us = max(considered_us, ?),"
        " last_call_id = coalesce(?, last_call_id) WHERE function_id = ?",
        (considered_us, command.call_id, command.function_id),
    )
    if changed.rowcount == 0:
        return None
    db.execute(
        "INSERT OR REPLACE INTO schedule_fires VALUES (?, ?, ?, ?, ?)",
        (
            command.function_id,
            command.due_at_us,
            command.at_us,
            command.call_id,
            command.outcome,
        ),
    )
    db.execute(
        "DELETE FROM schedule_fires WHERE function_id = ?1 AND due_at_us <= (SELECT due_at_us"
        " FROM schedule_fires WHERE function_id = ?1 ORDER BY due_at_us DESC LIMIT 1 OFFSET ?2)",
        (command.function_id, FIRES_KEPT),
    )
    return None


DOMAIN = Domain(tables=TABLES, commands={PauseSchedule: _pause, RecordFire: _record_fire})

# --- queries --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class ScheduleRow:
    """A schedule; fields as the columns of the table."""

    function_id: FunctionId
    app_id: AppId
    environment: str
    function: str
    schedule: Schedule
    anchor_us: int
    considered_us: int
    is_paused: bool
    last_call_id: CallId | None
    owner: str = ""
    """The owner of its job or app."""

    @property
    def is_of_job(self) -> bool:
        """Whether its id is that of a job, of which it queues copies."""
        return self.function_id.startswith("fc-")


@dataclass(frozen=True, slots=True)
class FireRow:
    """One time at which a schedule was due."""

    due_at_us: int
    at_us: int
    call_id: str | None
    outcome: Outcome


_LAST_FAILED = """
SELECT s.function_id FROM schedules s WHERE (
    SELECT c.failed OR c.problem IS NOT NULL FROM schedule_fires f JOIN calls c ON c.id = f.call_id
    WHERE f.function_id = s.function_id AND c.ended_at_us
        AND coalesce(json_extract(c.problem, '$.code'), '') != 'cancelled'
    ORDER BY f.due_at_us DESC LIMIT 1
) OR (
    SELECT j.state = 'failed' FROM schedule_fires f JOIN jobs j ON j.id = f.call_id
    WHERE f.function_id = s.function_id AND j.state IN ('succeeded', 'failed')
    ORDER BY f.due_at_us DESC LIMIT 1
)
"""


class Schedules:
    """What the state knows about schedules."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[ScheduleRow]:
        """All schedules, by environment and name."""
        return [
            ScheduleRow(
                function_id=row[0],
                app_id=row[1],
                environment=row[2],
                function=row[3],
                schedule=msgspec.json.decode(row[4], type=Schedule),
                anchor_us=row[5],
                considered_us=row[6],
                is_paused=bool(row[7]),
                last_call_id=row[8],
                owner=row[9],
            )
            for row in await self._reader.rows(
                "SELECT *, coalesce((SELECT owner FROM jobs WHERE id = s.function_id),"
                " (SELECT owner FROM owners WHERE subject = s.app_id), '')"
                " FROM schedules s ORDER BY environment, function"
            )
        ]

    async def failing(self) -> list[ScheduleRow]:
        """Those whose last call that ran to an end has failed."""
        ids = {row[0] for row in await self._reader.rows(_LAST_FAILED)}
        return [row for row in await self.all() if row.function_id in ids] if ids else []

    async def fires(self, function_id: str) -> list[FireRow]:
        """The last times at which a schedule was due, newest first."""
        return [
            FireRow(*row)
            for row in await self._reader.rows(
                "SELECT due_at_us, at_us, call_id, outcome FROM schedule_fires"
                " WHERE function_id = ? ORDER BY due_at_us DESC",
                (function_id,),
            )
        ]
