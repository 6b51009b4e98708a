"""The due times of schedules: one row for each, and a queue of the runs that have yet to start.

A run enters the queue when it is due, or when a backfill asks for it. ``RecordFire`` moves it from
there to its row, once its call or job exists. So cancelling a backfill leaves the rows of the days
that it has not reached. Triggers copy the end of the call or job into the row, which therefore
outlives them. If a call ends before calls that it has spawned, its run goes on until they end.

A *setback* is a due time that has failed, was skipped or was missed. It counts against its schedule
until that due time succeeds, or until a later run succeeds that is no part of a backfill.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal

import msgspec

from hostd.errors import NotFoundError
from hostd.ids import CallId, FunctionId
from hostd.model import Schedule
from hostd.model.schedules import Cause, RunState
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import is_deferred
from hostd.store.reading import Reader

_STATE_OF_CALL: Final = """CASE WHEN new.ended_at_us = 0 THEN 'running'
        WHEN json_extract(new.problem, '$.code') = 'cancelled' THEN 'cancelled'
        WHEN new.failed OR new.problem IS NOT NULL THEN 'failed'
        WHEN EXISTS (SELECT 1 FROM schedule_spawns WHERE run_id = new.id) THEN 'running'
        ELSE 'succeeded' END"""
_FOLLOW_SPAWNS: Final = """INSERT OR IGNORE INTO schedule_spawns SELECT id, {run} FROM calls
    WHERE +ended_at_us = 0 AND id IN (
        WITH RECURSIVE below (id) AS (
            SELECT id FROM calls WHERE parent = {call}
            UNION SELECT calls.id FROM below JOIN calls ON calls.parent = below.id
        ) SELECT id FROM below
    ) AND (SELECT owner FROM owners WHERE subject = calls.id)
        IS (SELECT owner FROM owners WHERE subject = {call})"""
"""Adds the open calls below a call to its run. A client names a parent, so owners must agree.

The plus keeps SQLite from scanning the index of all open calls.
"""
_RUN_OF_SPAWN: Final = "(SELECT run_id FROM schedule_spawns WHERE call_id = new.id)"
_STATE_OF_JOB: Final = "CASE WHEN new.ended_at_us = 0 THEN 'running' ELSE new.state END"

TABLES = f"""
CREATE TABLE schedule_runs (
    schedule_id  TEXT NOT NULL,     -- schedules.function_id
    due_at_us    INTEGER NOT NULL,
    state        TEXT NOT NULL,     -- model.RunState, except for waiting
    run_id       TEXT,              -- the call or job of its last attempt; NULL: it has had none
    cause        TEXT NOT NULL,     -- model.Cause of that attempt
    at_us        INTEGER NOT NULL,  -- when that attempt was asked for, or the due time was noticed
    attempts     INTEGER NOT NULL,
    reason       TEXT NOT NULL,     -- why it has no call or job
    is_extra     INTEGER NOT NULL,  -- 1: somebody started it by hand, so it is no due time
    setback      TEXT NOT NULL,     -- failed, skipped or missed, until it succeeds; else empty
    setback_us   INTEGER NOT NULL,  -- at_us of the attempt that had the setback
    PRIMARY KEY (schedule_id, due_at_us)
) STRICT, WITHOUT ROWID;
CREATE INDEX schedule_runs_by_run ON schedule_runs (run_id) WHERE run_id IS NOT NULL;
CREATE INDEX schedule_runs_open ON schedule_runs (schedule_id) WHERE state = 'running';
CREATE INDEX schedule_setbacks ON schedule_runs (schedule_id, setback_us) WHERE setback != '';

CREATE TABLE schedule_queue (
    schedule_id  TEXT NOT NULL,
    due_at_us    INTEGER NOT NULL,
    cause        TEXT NOT NULL,     -- schedule or backfill
    at_us        INTEGER NOT NULL,  -- when it was asked for
    parallel     INTEGER NOT NULL,  -- a backfill's run starts only while fewer runs are open
    PRIMARY KEY (schedule_id, due_at_us)
) STRICT, WITHOUT ROWID;
CREATE INDEX schedule_queue_in_order ON schedule_queue (schedule_id, cause DESC, due_at_us);

CREATE TABLE schedule_spawns (
    call_id  TEXT PRIMARY KEY,  -- an open call that has outlived the call that spawned it
    run_id   TEXT NOT NULL      -- schedule_runs.run_id
) STRICT, WITHOUT ROWID;
CREATE INDEX schedule_spawns_by_run ON schedule_spawns (run_id);

CREATE TRIGGER queue_goes_with_schedule AFTER DELETE ON schedules BEGIN
    DELETE FROM schedule_queue WHERE schedule_id = old.function_id;
END;
CREATE TRIGGER scheduled_run_follows_call AFTER UPDATE OF ended_at_us ON calls
WHEN new.ended_at_us != old.ended_at_us
AND EXISTS (SELECT 1 FROM schedule_runs WHERE run_id = new.id) BEGIN
    {_FOLLOW_SPAWNS.format(run="new.id", call="new.id")};
    UPDATE schedule_runs SET reason = '', state = {_STATE_OF_CALL}
    WHERE run_id = new.id;
END;
CREATE TRIGGER scheduled_run_follows_spawn AFTER UPDATE OF ended_at_us ON calls
WHEN new.ended_at_us > 0 AND EXISTS (SELECT 1 FROM schedule_spawns WHERE call_id = new.id) BEGIN
    {_FOLLOW_SPAWNS.format(run=_RUN_OF_SPAWN, call="new.id")};
    UPDATE schedule_runs SET reason = 'its spawned call ' || new.id || ' has not succeeded',
        state = CASE json_extract(new.problem, '$.code') WHEN 'cancelled' THEN 'cancelled'
        ELSE 'failed' END
    WHERE run_id = {_RUN_OF_SPAWN}
    AND state = 'running' AND (new.failed OR new.problem IS NOT NULL);
    UPDATE schedule_runs SET state = 'succeeded'
    WHERE run_id = {_RUN_OF_SPAWN}
    AND state = 'running' AND NOT EXISTS (
        SELECT 1 FROM schedule_spawns s WHERE s.run_id = schedule_runs.run_id AND call_id != new.id
    ) AND (SELECT ended_at_us FROM calls WHERE id = schedule_runs.run_id) > 0;
    DELETE FROM schedule_spawns WHERE call_id = new.id;
END;
CREATE TRIGGER scheduled_run_follows_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us != old.ended_at_us BEGIN
    UPDATE schedule_runs SET state = {_STATE_OF_JOB} WHERE run_id = new.id;
END;
CREATE TRIGGER scheduled_run_fails AFTER UPDATE OF state ON schedule_runs
WHEN new.state = 'failed' BEGIN
    UPDATE schedule_runs SET setback = 'failed', setback_us = at_us
    WHERE schedule_id = new.schedule_id AND due_at_us = new.due_at_us;
    UPDATE schedules SET unreported_us = new.due_at_us WHERE function_id = new.schedule_id;
END;
CREATE TRIGGER scheduled_run_succeeds AFTER UPDATE OF state ON schedule_runs
WHEN new.state = 'succeeded' BEGIN
    UPDATE schedule_runs SET setback = ''
    WHERE schedule_id = new.schedule_id AND due_at_us = new.due_at_us;
    UPDATE schedules SET succeeded_us = max(succeeded_us, new.at_us)
    WHERE function_id = new.schedule_id AND new.cause != 'backfill';
END;
"""  # noqa: S608 - constants

SETBACKS_READ: Final = 1_000
"""A schedule's message counts at most this many setbacks."""

# --- commands -------------------------------------------------------------------------------------


class RecordDueTimes(Change, frozen=True, kw_only=True):
    """A schedule was due at these times. The last is queued or skipped, and the others missed."""

    function_id: FunctionId
    due_at_us: tuple[int, ...]
    anchor_us: int | None = None
    """The command does nothing if a deployment has given the schedule another anchor meanwhile."""


class QueueBackfill(Change, frozen=True, kw_only=True):
    """Queue a run for each of these due times, unless it has an open one."""

    function_id: FunctionId
    due_at_us: tuple[int, ...]
    parallel: int


class DropWaitingRuns(Change, frozen=True, kw_only=True):
    """Take runs out of the queue."""

    function_id: FunctionId
    due_at_us: int | None = None
    """None means all of the schedule's waiting runs."""
    state: Literal["failed", "cancelled"]
    reason: str


class RecordFire(Change, frozen=True, kw_only=True):
    """The call or job of a run exists. The command does nothing if the schedule is gone."""

    function_id: FunctionId
    due_at_us: int
    call_id: CallId
    outcome: Literal["started", "by hand"]


# --- what they do ---------------------------------------------------------------------------------


def _record_due_times(db: sqlite3.Connection, _index: int, command: RecordDueTimes) -> None:
    schedule_id = command.function_id
    found = db.execute(
        "SELECT schedule, anchor_us, considered_us, is_paused FROM schedules WHERE function_id = ?",
        (schedule_id,),
    ).fetchone()
    if found is None or command.anchor_us not in (None, found[1]):
        return
    if not (times := [each for each in command.due_at_us if each > found[2]]):
        return
    *earlier, last = times
    db.execute("UPDATE schedules SET considered_us = ? WHERE function_id = ?", (last, schedule_id))
    if found[3]:
        _pass_over(db, command, times, "skipped", "the schedule was paused", is_setback=False)
        return
    _pass_over(db, command, earlier, "missed", "the lab was down or had no leader")
    overlap = msgspec.json.decode(found[0], type=Schedule).overlap
    if overlap == "skip" and (reason := _reason_to_skip(db, schedule_id)):
        _pass_over(db, command, [last], "skipped", reason)
        return
    if overlap == "replace":
        waiting = (
            "SELECT due_at_us FROM schedule_queue WHERE schedule_id = ? AND cause = 'schedule'"
        )
        late = [row[0] for row in db.execute(waiting, (schedule_id,))]
        _pass_over(db, command, late, "skipped", "it had not started when the next run was due")
    db.execute(
        "INSERT OR IGNORE INTO schedule_queue VALUES (?, ?, 'schedule', ?, 1)",
        (schedule_id, last, command.at_us),
    )


def _reason_to_skip(db: sqlite3.Connection, schedule_id: str) -> str:
    """Name the earlier run that is still open. A backfill makes a due run wait, and skips none."""
    found = db.execute(
        "SELECT run_id FROM schedule_runs INDEXED BY schedule_runs_open"
        " WHERE schedule_id = ?1 AND state = 'running' AND cause != 'backfill'"
        " UNION ALL SELECT NULL FROM schedule_queue WHERE schedule_id = ?1 AND cause = 'schedule'",
        (schedule_id,),
    ).fetchone()
    if found is None:
        return ""
    return (
        f"the earlier run {found[0]} had not ended" if found[0] else "the earlier run still waited"
    )


def _pass_over(
    db: sqlite3.Connection,
    command: RecordDueTimes | DropWaitingRuns,
    times: Sequence[int],
    state: RunState,
    reason: str,
    *,
    is_setback: bool = True,
) -> None:
    """Write the rows of due times that get no call or job."""
    keys = [(command.function_id, each) for each in times]
    db.executemany("DELETE FROM schedule_queue WHERE schedule_id = ? AND due_at_us = ?", keys)
    db.executemany(
        "INSERT OR REPLACE INTO schedule_runs"
        " VALUES (?1, ?2, ?3, NULL, 'schedule', ?4, 0, ?5, 0, ?6, ?4)",
        [(*key, state, command.at_us, reason, state if is_setback else "") for key in keys],
    )
    if times and is_setback:
        sql = "UPDATE schedules SET unreported_us = ?2 WHERE function_id = ?1"
        db.execute(sql, keys[-1])


def _queue_backfill(db: sqlite3.Connection, _index: int, command: QueueBackfill) -> None:
    sql = "SELECT 1 FROM schedules WHERE function_id = ?"
    if db.execute(sql, (command.function_id,)).fetchone() is None:
        raise Reject(NotFoundError(f"the schedule {command.function_id} has just ended"))
    db.executemany(
        "INSERT INTO schedule_queue SELECT ?1, ?2, 'backfill', ?3, ?4 WHERE NOT EXISTS ("
        " SELECT 1 FROM schedule_runs WHERE schedule_id = ?1 AND due_at_us = ?2"
        " AND (state = 'running' OR (cause = 'backfill' AND at_us = ?3))"
        ") ON CONFLICT (schedule_id, due_at_us) DO UPDATE SET parallel = ?4",
        [
            (command.function_id, each, command.at_us, command.parallel)
            for each in command.due_at_us
        ],
    )


def _drop_waiting_runs(db: sqlite3.Connection, _index: int, command: DropWaitingRuns) -> None:
    where = "WHERE schedule_id = ?1 AND (?2 IS NULL OR due_at_us = ?2)"
    values = command.function_id, command.due_at_us
    rows = db.execute(f"SELECT due_at_us, cause FROM schedule_queue {where}", values)  # noqa: S608
    has_failed = command.state == "failed"
    times = [due_us for due_us, cause in rows.fetchall() if has_failed or cause == "schedule"]
    _pass_over(db, command, times, command.state, command.reason, is_setback=has_failed)
    db.execute(f"DELETE FROM schedule_queue {where}", values)  # noqa: S608


def is_wanted(db: sqlite3.Connection, fire: RecordFire) -> bool:
    """Return whether a schedule still exists, and has not started or dropped this run."""
    found = db.execute(
        "SELECT 1 FROM schedules WHERE function_id = ?1 AND (?3 = 'by hand' OR considered_us < ?2"
        " OR EXISTS (SELECT 1 FROM schedule_queue WHERE schedule_id = ?1 AND due_at_us = ?2))",
        (fire.function_id, fire.due_at_us, fire.outcome),
    )
    return found.fetchone() is not None


def record_fire(db: sqlite3.Connection, _index: int, fire: RecordFire) -> None:
    """Move a run from the queue to its row. Its call or job may have ended already."""
    is_known = db.execute(
        "SELECT 1 FROM schedule_runs WHERE run_id = ?", (fire.call_id,)
    ).fetchone()
    if is_known or not is_wanted(db, fire):
        return
    key, is_extra = (fire.function_id, fire.due_at_us), fire.outcome == "by hand"
    where = "FROM schedule_queue WHERE schedule_id = ? AND due_at_us = ?"
    queued = db.execute(f"SELECT cause, at_us {where}", key).fetchone()
    cause, at_us = queued or ("hand" if is_extra else "schedule", fire.at_us)
    db.execute(f"DELETE {where}", key)
    db.execute(
        "UPDATE schedules SET considered_us = max(considered_us, ?), last_call_id = ?"
        " WHERE function_id = ?",
        (0 if is_extra else fire.due_at_us, fire.call_id, fire.function_id),
    )
    db.execute(
        "INSERT INTO schedule_runs VALUES (?1, ?2, 'running', ?3, ?4, ?5, 1, '', ?6, '', 0)"
        " ON CONFLICT (schedule_id, due_at_us) DO UPDATE SET state = 'running', run_id = ?3,"
        " cause = ?4, at_us = ?5, attempts = attempts + 1, reason = ''",
        (*key, fire.call_id, cause, at_us, is_extra),
    )
    if db.execute("SELECT 1 FROM calls WHERE id = ? AND ended_at_us", (fire.call_id,)).fetchone():
        db.execute(_FOLLOW_SPAWNS.format(run="?1", call="?1"), (fire.call_id,))
    db.execute(
        "UPDATE schedule_runs SET state = coalesce("  # noqa: S608 - constants
        f" (SELECT {_STATE_OF_CALL} FROM calls AS new WHERE id = ?1),"
        f" (SELECT {_STATE_OF_JOB} FROM jobs AS new WHERE id = ?1), 'unknown') WHERE run_id = ?1",
        (fire.call_id,),
    )


DOMAIN = Domain(
    tables=TABLES,
    commands={
        RecordDueTimes: _record_due_times,
        QueueBackfill: _queue_backfill,
        DropWaitingRuns: _drop_waiting_runs,
        RecordFire: record_fire,
    },
)

# --- queries --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class RunRow:
    """One due time. While a run for it waits in the queue, that run hides the earlier outcome."""

    due_at_us: int
    state: RunState
    run_id: CallId | None
    cause: Cause
    at_us: int
    attempts: int
    reason: str
    is_extra: bool
    setback: str


@dataclass(frozen=True, slots=True)
class WaitingRun:
    """A row of the queue."""

    due_at_us: int
    cause: Cause
    at_us: int
    parallel: int


_COLUMNS: Final = "due_at_us, state, run_id, cause, at_us, attempts, reason, is_extra, setback"
_IN_RANGE: Final = f"""
SELECT {_COLUMNS} FROM schedule_runs r
WHERE schedule_id = ?1 AND due_at_us BETWEEN ?2 AND ?3 AND NOT EXISTS (
    SELECT 1 FROM schedule_queue q WHERE q.schedule_id = ?1 AND q.due_at_us = r.due_at_us
) AND NOT {is_deferred("schedule", "?1")}
UNION ALL
SELECT q.due_at_us, 'waiting', NULL, q.cause, q.at_us, coalesce(r.attempts, 0), '',
    coalesce(r.is_extra, 0), coalesce(r.setback, '')
FROM schedule_queue q LEFT JOIN schedule_runs r USING (schedule_id, due_at_us)
WHERE q.schedule_id = ?1 AND q.due_at_us BETWEEN ?2 AND ?3
"""  # noqa: S608 - constants


class ScheduleRuns:
    """What the state knows about the due times of schedules."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def between(
        self, schedule_id: str, first_us: int, last_us: int, *, limit: int
    ) -> list[RunRow]:
        """Return the latest due times of a range, which includes both ends, newest first."""
        sql = f"{_IN_RANGE} ORDER BY 1 DESC LIMIT ?4"
        return await self._runs(sql, schedule_id, first_us, last_us, limit)

    async def counts(self, schedule_id: str, first_us: int, last_us: int) -> dict[str, int]:
        """Count the due times of a range by their states."""
        sql = f"SELECT state, count(*) FROM ({_IN_RANGE}) GROUP BY state"  # noqa: S608
        rows = await self._reader.rows(sql, (schedule_id, first_us, last_us))
        return {row[0]: row[1] for row in rows}

    async def unsuccessful(
        self, schedule_id: str, first_us: int, last_us: int, *, limit: int
    ) -> list[RunRow]:
        """Return the recorded due times of a range that have not succeeded, newest first."""
        sql = (
            f"SELECT * FROM ({_IN_RANGE}) WHERE state != 'succeeded' AND NOT is_extra"  # noqa: S608
            " ORDER BY 1 DESC LIMIT ?4"
        )
        return await self._runs(sql, schedule_id, first_us, last_us, limit)

    async def running(self, schedule_id: str) -> list[RunRow]:
        """Return the runs whose call or job has not ended."""
        return await self._runs(
            f"SELECT {_COLUMNS} FROM schedule_runs INDEXED BY schedule_runs_open"  # noqa: S608
            " WHERE schedule_id = ? AND state = 'running'",
            schedule_id,
        )

    async def waiting(self, schedule_id: str, *, limit: int) -> list[WaitingRun]:
        """Return the head of the queue: first the runs that are due, and then a backfill's."""
        rows = await self._reader.rows(
            "SELECT due_at_us, cause, at_us, parallel FROM schedule_queue WHERE schedule_id = ?"
            " ORDER BY cause DESC, due_at_us LIMIT ?",
            (schedule_id, limit),
        )
        return [WaitingRun(*row) for row in rows]

    async def setbacks(self, schedule_id: str, *, since_us: int) -> list[RunRow]:
        """Return the setbacks of the attempts that were asked for since a time, newest first."""
        return await self._runs(
            f"SELECT {_COLUMNS} FROM schedule_runs INDEXED BY schedule_setbacks"  # noqa: S608
            " WHERE schedule_id = ? AND setback != '' AND setback_us >= ?"
            " ORDER BY setback_us DESC, due_at_us DESC LIMIT ?",
            schedule_id,
            since_us,
            SETBACKS_READ,
        )

    async def schedules_with_setbacks(self) -> set[str]:
        """Return the ids of the schedules against which a setback counts."""
        rows = await self._reader.rows(
            "SELECT function_id FROM schedules s WHERE EXISTS ("
            " SELECT 1 FROM schedule_runs INDEXED BY schedule_setbacks"
            " WHERE schedule_id = s.function_id AND setback != '' AND setback_us >= s.succeeded_us)"
        )
        return {row[0] for row in rows}

    async def open_before(self, at_us: int) -> list[tuple[str, CallId | None]]:
        """Return the schedule and the call or job of each open run that was due before a time.

        The runs of backfills are left out, and a run in the queue has no call or job.
        """
        rows = await self._reader.rows(
            "SELECT schedule_id, run_id FROM schedule_runs INDEXED BY schedule_runs_open"  # noqa: S608
            " WHERE state = 'running' AND cause != 'backfill' AND at_us < ?1"
            f" AND NOT {is_deferred('schedule', 'schedule_id')} UNION ALL"
            " SELECT schedule_id, NULL FROM schedule_queue WHERE cause = 'schedule' AND at_us < ?1",
            (at_us,),
        )
        return [(row[0], row[1]) for row in rows]

    async def _runs(self, sql: str, *values: object) -> list[RunRow]:
        return [RunRow(*row) for row in await self._reader.rows(sql, values)]
