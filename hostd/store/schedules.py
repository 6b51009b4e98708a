"""The schedules of deployed functions and of jobs. ``schedule_runs.py`` has their due times."""

from __future__ import annotations

import sqlite3
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import AppId, CallId, FunctionId
from hostd.model import FunctionSpec, Schedule
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import deferring, finish
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE schedules (
    function_id    TEXT PRIMARY KEY,     -- functions.id, or the id of a job's template
    app_id         TEXT NOT NULL,        -- apps.id
    environment    TEXT NOT NULL,        -- of the app
    function       TEXT NOT NULL,        -- app.function, for people
    schedule       TEXT NOT NULL,        -- JSON of model.Schedule
    anchor_us      INTEGER NOT NULL,     -- since when it has these times; periods count from here
    considered_us  INTEGER NOT NULL,     -- the due times until then are recorded
    is_paused      INTEGER NOT NULL,     -- 0, 1
    last_call_id   TEXT,                 -- the call it began last; NULL: none yet
    created_us     INTEGER NOT NULL DEFAULT 0,  -- each due time since then has a row
    succeeded_us   INTEGER NOT NULL DEFAULT 0,  -- at_us of its last success outside a backfill
    unreported_us  INTEGER                      -- due time of a setback since the last alert
) STRICT;

CREATE TABLE dropped_pauses (
    function_id  TEXT PRIMARY KEY,       -- its schedule was paused when a deployment left it out
    app_id       TEXT NOT NULL
) STRICT, WITHOUT ROWID;

CREATE TABLE replaced_templates (
    id           TEXT PRIMARY KEY,       -- a scheduled job that was submitted again
    schedule_id  TEXT NOT NULL           -- the job that has its schedule now
) STRICT, WITHOUT ROWID;
CREATE INDEX replaced_templates_by_schedule ON replaced_templates (schedule_id);
"""

# --- commands -------------------------------------------------------------------------------------


class PauseSchedule(Change, frozen=True, kw_only=True):
    """Pause or resume a schedule. The proposer has recorded its due times until ``at_us``."""

    function_id: FunctionId
    is_paused: bool


# --- what they do ---------------------------------------------------------------------------------


def put_schedule(
    db: sqlite3.Connection,
    schedule_id: str,
    schedule: Schedule,
    *,
    app_id: str,
    environment: str,
    name: str,
    at_us: int,
) -> None:
    """Add a schedule, or change it. Its due times move only if its expression or period is new."""
    text = msgspec.json.encode(schedule).decode()
    old = db.execute("SELECT schedule FROM schedules WHERE function_id = ?", (schedule_id,))
    if (found := old.fetchone()) is None:
        finish(db, schedule_id)
        pauses = db.execute("DELETE FROM dropped_pauses WHERE function_id = ?", (schedule_id,))
        db.execute(
            "INSERT INTO schedules VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?6, ?7, NULL, ?6, 0, NULL)",
            (schedule_id, app_id, environment, name, text, at_us, pauses.rowcount),
        )
        return
    db.execute(
        "UPDATE schedules SET app_id = ?, schedule = ? WHERE function_id = ?",
        (app_id, text, schedule_id),
    )
    if msgspec.json.decode(found[0], type=Schedule).timing != schedule.timing:
        db.execute(
            "UPDATE schedules SET anchor_us = ?1, considered_us = max(considered_us, ?1)"
            " WHERE function_id = ?2",
            (at_us, schedule_id),
        )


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
    """Let an app have the schedules of its new version. A pause outlasts every version."""
    scheduled = {ids[spec.name]: spec for spec in specs if spec.schedule is not None}
    dropped = (
        "FROM schedules WHERE app_id = ? AND function_id NOT IN (SELECT value FROM json_each(?))"
    )
    values = app_id, msgspec.json.encode(list(scheduled)).decode()
    db.execute(
        f"INSERT INTO dropped_pauses SELECT function_id, app_id {dropped} AND is_paused", values
    )
    db.execute(f"DELETE {dropped}", values)
    for function_id, spec in scheduled.items():
        assert spec.schedule is not None
        put_schedule(
            db,
            function_id,
            spec.schedule,
            app_id=app_id,
            environment=environment,
            name=f"{app}.{spec.name}",
            at_us=at_us,
        )


def hand_over_schedule(db: sqlite3.Connection, old_id: str, new_id: str) -> None:
    """Move a job's schedule, with its history and its waiting runs, to a new template."""
    for sql in (
        "UPDATE schedules SET function_id = ?2 WHERE function_id = ?1",
        "UPDATE schedule_runs SET schedule_id = ?2 WHERE schedule_id = ?1",
        "UPDATE schedule_queue SET schedule_id = ?2 WHERE schedule_id = ?1",
        "UPDATE reported_problems SET id = ?2 WHERE id = ?1",
        "UPDATE replaced_templates SET schedule_id = ?2 WHERE schedule_id = ?1",
        "INSERT INTO replaced_templates VALUES (?1, ?2)",
    ):
        db.execute(sql, (old_id, new_id))


def drop_schedules(db: sqlite3.Connection, app_id: str) -> None:
    """The app has stopped."""
    scheduled = db.execute(
        "SELECT id FROM functions WHERE app_id = ?"
        " AND EXISTS (SELECT 1 FROM schedule_runs WHERE schedule_id = id) ORDER BY id",
        (app_id,),
    )
    db.executemany(deferring("schedule", "?"), scheduled.fetchall())
    db.execute("DELETE FROM schedules WHERE app_id = ?", (app_id,))
    db.execute("DELETE FROM dropped_pauses WHERE app_id = ?", (app_id,))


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


DOMAIN = Domain(tables=TABLES, commands={PauseSchedule: _pause})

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
    created_us: int
    succeeded_us: int
    unreported_us: int | None
    owner: str
    """The owner of its job or app."""

    @property
    def is_of_job(self) -> bool:
        """Whether its id is that of a job, of which it queues copies."""
        return self.function_id.startswith("fc-")


class Schedules:
    """What the state knows about schedules."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[ScheduleRow]:
        """All schedules, by environment and name."""
        return await self._select("ORDER BY environment, function")

    async def get(self, schedule_id: str) -> ScheduleRow | None:
        """Return the schedule of a function or of a job, if it has one."""
        return next(iter(await self._select("WHERE function_id = ?", schedule_id)), None)

    async def with_waiting_runs(self) -> list[ScheduleRow]:
        """Return the schedules that have runs to start, the oldest schedule first."""
        return await self._select(
            "WHERE EXISTS (SELECT 1 FROM schedule_queue WHERE schedule_id = s.function_id)"
            " ORDER BY created_us"
        )

    async def successor(self, job_id: str) -> str:
        """Return the scheduled job that has replaced this one, or else the same id."""
        sql = "SELECT schedule_id FROM replaced_templates WHERE id = ?"
        return next((str(row[0]) for row in await self._reader.rows(sql, (job_id,))), job_id)

    async def open_predecessors(self, job_id: str) -> list[str]:
        """Return the scheduled jobs that this one has replaced, and that have not ended yet."""
        rows = await self._reader.rows(
            "SELECT id FROM replaced_templates JOIN jobs USING (id)"
            " WHERE schedule_id = ? AND ended_at_us = 0",
            (job_id,),
        )
        return [row[0] for row in rows]

    async def _select(self, clauses: str, *values: str) -> list[ScheduleRow]:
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
                created_us=row[9],
                succeeded_us=row[10],
                unreported_us=row[11],
                owner=row[12],
            )
            for row in await self._reader.rows(
                "SELECT *, coalesce((SELECT owner FROM jobs WHERE id = s.function_id),"  # noqa: S608
                " (SELECT owner FROM owners WHERE subject = s.app_id), '')"
                f" FROM schedules s {clauses}",
                values,
            )
        ]
