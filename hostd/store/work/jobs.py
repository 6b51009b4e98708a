"""Batch jobs, their tasks and attempts: tables and commands. Queries are in ``job_records.py``.

Three parties write. Anybody adds a job. The leader alone changes jobs and tasks and begins attempts
(``ChangeJobs``); its epoch keeps a deposed leader's late commands out. The host of an attempt
reports on it (``ReportJobAttempts``). The first end of an attempt counts, whoever tells it; the
leader then *settles* it: decides what follows for its task.
"""

from __future__ import annotations

import sqlite3

import msgspec
from msgspec.structs import astuple

from hostd.errors import ConflictError
from hostd.ids import ContainerId, HostId, ImageId
from hostd.model.conflicts import COLLIDED
from hostd.model.gangs import Gang
from hostd.model.jobs import JobEvent, JobOutcome, JobProgram, JobState, JobTerms, StopCause
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import deferring, finish
from hostd.store.files.attempt_files import is_saved_with_gang, record_ends, record_files
from hostd.store.files.attempt_results import record_results
from hostd.store.files.fences import fence_lost_attempts
from hostd.store.files.gang_files import record_gang_successes, record_rank_ends
from hostd.store.files.volume_writers import end_attempts, list_attempts
from hostd.store.volumes import keep_last_drafts
from hostd.store.work.job_import_times import ImportTime, record_import_times
from hostd.store.work.job_volumes import MountedVersion, record_versions

CAME_BACK = "the host came back with this attempt still there, which was ended then"
"""The reason of an end that is added to that of an attempt which the leader has given up."""

TABLES = """
CREATE TABLE jobs (
    number           INTEGER PRIMARY KEY AUTOINCREMENT,  -- order in which they came
    id               TEXT NOT NULL UNIQUE,  -- fc-…: every command that takes a call takes a job
    name             TEXT NOT NULL,
    owner            TEXT NOT NULL,         -- as in owners
    environment      TEXT NOT NULL,
    submitted_at_us  INTEGER NOT NULL,
    terms            TEXT NOT NULL,         -- JSON of model.JobTerms
    program          TEXT NOT NULL,         -- JSON of model.JobProgram
    layers           TEXT NOT NULL,         -- JSON; of its root, top first
    dependency       TEXT NOT NULL,         -- with whole ids
    state            TEXT NOT NULL,         -- model.JobState
    priority         INTEGER NOT NULL,
    is_held          INTEGER NOT NULL,
    is_released      INTEGER NOT NULL,      -- 1: its dependency is met
    is_cancelled     INTEGER NOT NULL,      -- 1: so are all tasks without a row
    queued_at_us     INTEGER NOT NULL,      -- its age counts from here; 0: from its submission
    started_at_us    INTEGER NOT NULL,      -- 0: not yet
    ended_at_us      INTEGER NOT NULL,      -- 0: it is open
    reason           TEXT NOT NULL,         -- of its end, or who cancelled or holds it
    outcome          TEXT,                  -- model.JobOutcome that decided its end
    exit_status      INTEGER,
    counts           TEXT NOT NULL          -- JSON; its tasks by state
) STRICT;
CREATE INDEX jobs_by_end ON jobs (ended_at_us);
CREATE INDEX jobs_by_name ON jobs (name, ended_at_us);
CREATE INDEX jobs_by_owner ON jobs (owner);

CREATE TABLE job_tasks (                    -- those that have started or were cancelled singly
    job_id       TEXT NOT NULL,
    position     INTEGER NOT NULL,          -- index in the array; 0 without one
    state        TEXT NOT NULL,
    attempts     INTEGER NOT NULL,
    failures     INTEGER NOT NULL,          -- attempts that used a retry
    losses       INTEGER NOT NULL,          -- lost or interrupted attempts in a row
    reason       TEXT NOT NULL,
    outcome      TEXT,
    exit_status  INTEGER,
    files        TEXT NOT NULL DEFAULT '',  -- im-…: the layer with what its attempts wrote
    PRIMARY KEY (job_id, position)
) STRICT, WITHOUT ROWID;

CREATE TABLE job_rank_files (               -- as job_tasks.files, of a gang's ranks after the first
    job_id    TEXT NOT NULL,
    position  INTEGER NOT NULL,
    rank      INTEGER NOT NULL,
    files     TEXT NOT NULL,
    PRIMARY KEY (job_id, position, rank)
) STRICT, WITHOUT ROWID;

CREATE TABLE job_attempts (
    container_id   TEXT PRIMARY KEY,
    job_id         TEXT NOT NULL,
    position       INTEGER NOT NULL,
    number         INTEGER NOT NULL,        -- among those of its task, from 1
    host_id        TEXT NOT NULL,
    gpus           TEXT NOT NULL,           -- JSON; their ids
    started_at_us  INTEGER NOT NULL,        -- when the leader gave it to its host
    rank           INTEGER NOT NULL,        -- a gang's attempt has a row for each; else 0
    gang           TEXT,                    -- JSON of model.Gang
    began_at_us    INTEGER NOT NULL DEFAULT 0,       -- when its command started
    saved_at_us    INTEGER NOT NULL DEFAULT 0,       -- when it last had new files
    stop           TEXT,                             -- model.StopCause: its host shall end it
    stop_reason    TEXT NOT NULL DEFAULT '',
    ended_at_us    INTEGER NOT NULL DEFAULT 0,
    outcome        TEXT NOT NULL DEFAULT 'running',
    reason         TEXT NOT NULL DEFAULT '',
    exit_status    INTEGER,
    peak_bytes     INTEGER NOT NULL DEFAULT 0,
    cpu_s          REAL NOT NULL DEFAULT 0,
    is_settled     INTEGER NOT NULL DEFAULT 0,
    system_s       REAL,                             -- cpu_s in the kernel; NULL: unknown
    has_collided   INTEGER NOT NULL DEFAULT 0        -- 1: its last commit to a volume has collided
) STRICT;
CREATE INDEX job_attempts_of_task ON job_attempts (job_id, position, number);
CREATE INDEX job_attempts_unsettled ON job_attempts (host_id) WHERE NOT is_settled;
CREATE INDEX job_attempts_lost ON job_attempts (host_id) WHERE outcome = 'lost';

CREATE TABLE job_notices (                  -- events that their owners have not been told yet
    number    INTEGER PRIMARY KEY AUTOINCREMENT,
    job_id    TEXT NOT NULL,
    event     TEXT NOT NULL,                -- model.JobEvent
    reason    TEXT NOT NULL,
    at_us     INTEGER NOT NULL
) STRICT;

CREATE TABLE job_epoch (
    one    INTEGER PRIMARY KEY CHECK (one = 1),
    epoch  INTEGER NOT NULL                 -- log index of the last LeadJobs
) STRICT;
"""


class JobStatus(msgspec.Struct, frozen=True, array_like=True):
    """The columns of a job that change."""

    state: JobState = "queued"
    priority: int = 0
    is_held: bool = False
    is_released: bool = False
    is_cancelled: bool = False
    queued_at_us: int = 0
    started_at_us: int = 0
    ended_at_us: int = 0
    reason: str = ""
    outcome: JobOutcome | None = None
    exit_status: int | None = None
    counts: dict[JobState, int] = {}


class TaskStatus(msgspec.Struct, frozen=True, array_like=True):
    """The columns of a task that the leader writes."""

    state: JobState = "queued"
    attempts: int = 0
    failures: int = 0
    losses: int = 0
    reason: str = ""
    outcome: JobOutcome | None = None
    exit_status: int | None = None


class NewAttempt(msgspec.Struct, frozen=True, array_like=True):
    """A host shall run a task."""

    container_id: ContainerId
    job_id: str
    position: int
    number: int
    host_id: HostId
    gpus: tuple[str, ...]
    started_at_us: int
    rank: int = 0
    gang: Gang | None = None


class AttemptEnd(msgspec.Struct, frozen=True, array_like=True):
    """How an attempt has ended."""

    container_id: ContainerId
    ended_at_us: int
    outcome: JobOutcome
    reason: str = ""
    """In its owner's terms, without a subject: ``ended with exit status 3``."""
    exit_status: int | None = None
    peak_bytes: int = 0
    cpu_s: float = 0.0
    system_s: float | None = None
    """The part of ``cpu_s`` in the kernel."""
    lacks_files: bool = False
    """Some of its last files are not saved."""
    is_final: bool = False
    """No further attempt follows, as after a collision. An overlay has shown this one outdated
    data, or its files can never be saved."""


class AddJob(Change, frozen=True, kw_only=True):
    """Queue a job, submitted at this time; nothing if one has its id."""

    id: str
    name: str
    owner: str
    environment: str
    terms: JobTerms
    program: JobProgram
    layers: tuple[ImageId, ...]
    dependency: str = ""
    numbers: int = 1
    """How many it takes: Slurm gives each task of an array one."""
    status: JobStatus = msgspec.field(default_factory=JobStatus)


class LeadJobs(Change, frozen=True, kw_only=True):
    """Begin an epoch, which the proposer learns: changes of earlier ones are rejected."""


class ChangeJobs(Change, frozen=True, kw_only=True):
    """What the leader has decided since its last command."""

    epoch: int
    jobs: tuple[tuple[str, JobStatus], ...] = ()
    tasks: tuple[tuple[str, int, TaskStatus], ...] = ()
    attempts: tuple[NewAttempt, ...] = ()
    stops: tuple[tuple[ContainerId, StopCause, str], ...] = ()
    ends: tuple[AttemptEnd, ...] = ()
    settled: tuple[ContainerId, ...] = ()
    notices: tuple[tuple[str, JobEvent, str], ...] = ()


class ReportJobAttempts(Change, frozen=True, kw_only=True):
    """What a host tells of its attempts, in this order.

    Of one that has ended nothing counts, except the files of a lost one (``attempt_files.py``).
    """

    begun: tuple[tuple[ContainerId, int], ...] = ()
    """With the time at which the command started."""
    files: tuple[tuple[ContainerId, ImageId], ...] = ()
    """The layer with all that the task has written, in this attempt and those before."""
    ends: tuple[AttemptEnd, ...] = ()
    volumes: tuple[MountedVersion, ...] = ()
    import_times: tuple[ImportTime, ...] = ()
    checkpoints: tuple[ContainerId, ...] = ()
    """Their new files include a checkpoint."""
    results: tuple[tuple[ContainerId, ImageId], ...] = ()
    """The image with the curves of each attempt."""


class ExpireJobs(Change, frozen=True, kw_only=True):
    """Delete some old jobs that are not kept; the proposer learns how many."""

    before_us: int
    kept: tuple[str, ...] = ()
    limit: int = 100


def _json(value: object) -> str:
    return msgspec.json.encode(value).decode()


def _status(status: JobStatus) -> tuple[object, ...]:
    return *astuple(status)[:-1], _json(status.counts)


def _attempt(new: NewAttempt) -> tuple[object, ...]:
    gang = new.gang and _json(new.gang)
    return *astuple(new)[:5], _json(new.gpus), new.started_at_us, new.rank, gang


def _add(db: sqlite3.Connection, _index: int, job: AddJob) -> None:
    finish(db, job.id)
    fixed = job.id, job.name, job.owner, job.environment, job.at_us
    row = *fixed, *map(_json, (job.terms, job.program, job.layers)), job.dependency
    values = (None, *row, *_status(job.status))
    insert = f"INSERT OR IGNORE INTO jobs VALUES ({', '.join('?' * len(values))})"  # noqa: S608
    if db.execute(insert, values).rowcount and job.numbers > 1:
        skip = "UPDATE sqlite_sequence SET seq = seq + ? WHERE name = 'jobs'"
        db.execute(skip, (job.numbers - 1,))


def _lead(db: sqlite3.Connection, index: int, _command: LeadJobs) -> int:
    db.execute("INSERT OR REPLACE INTO job_epoch VALUES (1, ?)", (index,))
    return index


_SET_JOB = "UPDATE jobs SET {} WHERE id = ?".format(  # noqa: S608 - constants
    ", ".join(f"{name} = ?" for name in JobStatus.__struct_fields__)
)
_SET_TASK = (  # noqa: S608 - constants
    "INSERT INTO job_tasks (job_id, position, {}) VALUES (?, ?{})"
    " ON CONFLICT (job_id, position) DO UPDATE SET {}"
).format(
    ", ".join(TaskStatus.__struct_fields__),
    ", ?" * len(TaskStatus.__struct_fields__),
    ", ".join(f"{name} = excluded.{name}" for name in TaskStatus.__struct_fields__),
)
_OPEN = "container_id = ?1 AND ended_at_us = 0"


def _change(db: sqlite3.Connection, _index: int, command: ChangeJobs) -> None:
    if db.execute("SELECT 1 FROM job_epoch WHERE epoch = ?", (command.epoch,)).fetchone() is None:
        raise Reject(ConflictError("another leader has taken over the jobs"))
    db.executemany(_SET_JOB, ((*_status(status), job_id) for job_id, status in command.jobs))
    db.executemany(_SET_TASK, ((*key, *astuple(status)) for *key, status in command.tasks))
    db.executemany(
        "INSERT OR IGNORE INTO job_attempts (container_id, job_id, position, number, host_id,"
        " gpus, started_at_us, rank, gang) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)",
        map(_attempt, command.attempts),
    )
    db.executemany(
        f"UPDATE job_attempts SET stop = ?2, stop_reason = ?3 WHERE {_OPEN}",  # noqa: S608
        command.stops,
    )
    list_attempts(db, [each.container_id for each in command.attempts])
    _end(db, command.ends, command.at_us)
    record_gang_successes(db, command.settled, command.at_us)
    db.executemany(
        "UPDATE job_attempts SET is_settled = 1 WHERE container_id = ?",
        ((each,) for each in command.settled),
    )
    db.executemany(
        "INSERT INTO job_notices VALUES (NULL, ?, ?, ?, ?)",
        ((*each, command.at_us) for each in command.notices),
    )


def _with_collision(db: sqlite3.Connection, end: AttemptEnd) -> AttemptEnd:
    """Turn a success into a failure if a last commit has collided since the host saw the end."""
    sql = "SELECT job_id = container_id FROM job_attempts WHERE container_id = ? AND has_collided"
    if end.outcome != "succeeded" or not (found := db.execute(sql, (end.container_id,)).fetchone()):
        return end
    # The exit status is all that the client of a sandbox or a shell sees.
    status = 1 if found[0] else end.exit_status
    reason = f"{end.reason}; {COLLIDED}"
    return msgspec.structs.replace(end, outcome="failed", reason=reason, exit_status=status)


def _end(db: sqlite3.Connection, ends: tuple[AttemptEnd, ...], at_us: int) -> None:
    ends = tuple(_with_collision(db, each) for each in ends)
    fence_lost_attempts(db, [each.container_id for each in ends if each.outcome == "lost"])
    keep_last_drafts(db, [each.container_id for each in ends])  # While they are listed as writers.
    end_attempts(db, [(each.container_id, each.outcome) for each in ends])
    record_ends(db, [each.container_id for each in ends if each.outcome != "succeeded"])
    complete = [(e.container_id, e.outcome != "lost" and not e.lacks_files) for e in ends]
    record_rank_ends(db, complete, at_us)
    db.executemany(
        f"UPDATE job_attempts SET has_collided = 1 WHERE {_OPEN}",  # noqa: S608
        ((each.container_id,) for each in ends if each.is_final),
    )
    db.executemany(
        "UPDATE job_attempts SET ended_at_us = ?2, outcome = ?3, reason = ?4, exit_status = ?5,"  # noqa: S608
        f" peak_bytes = ?6, cpu_s = ?7, system_s = ?8 WHERE {_OPEN}",
        (astuple(each)[:8] for each in ends),
    )


def _report(db: sqlite3.Connection, _index: int, command: ReportJobAttempts) -> None:
    db.executemany(f"UPDATE job_attempts SET began_at_us = ?2 WHERE {_OPEN}", command.begun)  # noqa: S608
    record_versions(db, command.volumes)
    record_import_times(db, command.import_times)
    record_results(db, command.results)
    record_files(db, command.files, command.checkpoints, command.at_us)
    files = [each for each in command.files if not is_saved_with_gang(db, each[0])]
    db.executemany(
        "UPDATE job_tasks SET files = ?2 WHERE (job_id, position) IN"  # noqa: S608
        f" (SELECT job_id, position FROM job_attempts WHERE {_OPEN} AND rank = 0)",
        files,
    )
    db.executemany(
        "INSERT OR REPLACE INTO job_rank_files"  # noqa: S608
        f" SELECT job_id, position, rank, ?2 FROM job_attempts WHERE {_OPEN} AND rank > 0",
        files,
    )
    db.executemany(
        f"UPDATE job_attempts SET saved_at_us = ?2 WHERE {_OPEN}",  # noqa: S608
        ((container_id, command.at_us) for container_id, _ in files),
    )
    db.executemany(
        "UPDATE job_attempts SET reason = reason || '; ' || ?2"
        " WHERE container_id = ?1 AND ended_at_us > 0 AND NOT instr(reason, ?2)",
        ((each.container_id, CAME_BACK) for each in command.ends if each.reason == CAME_BACK),
    )
    _end(db, command.ends, command.at_us)


def _expire(db: sqlite3.Connection, _index: int, command: ExpireJobs) -> int:
    ids = db.execute(
        "SELECT id FROM jobs WHERE ended_at_us BETWEEN 1 AND ? AND id NOT IN kept_jobs"
        " AND id NOT IN (SELECT value FROM json_each(?)) ORDER BY ended_at_us, number LIMIT ?",
        (command.before_us, _json(command.kept), command.limit),
    ).fetchall()
    return delete_jobs(db, ids)


def delete_jobs(db: sqlite3.Connection, ids: list[tuple[str]]) -> int:
    """Delete ended jobs, defer that for their tasks and attempts, and return their number."""
    db.executemany(deferring("job", "?"), ids)
    db.executemany("DELETE FROM jobs WHERE id = ?", ids)
    return len(ids)


DOMAIN = Domain(
    tables=TABLES,
    commands={
        AddJob: _add,
        LeadJobs: _lead,
        ChangeJobs: _change,
        ReportJobAttempts: _report,
        ExpireJobs: _expire,
    },
)
