"""Adds the jobs that have inputs, are the template of a schedule, or are one of its runs.

An input is an unnamed volume that goes with its job, like the copy that a replay reads. A schedule
is a row of ``schedules`` under the id of its template, and goes when that job ends, unless
a new template of the same name has taken it over.
"""

from __future__ import annotations

import sqlite3

from hostd.errors import ConflictError
from hostd.ids import ImageId
from hostd.model import Schedule
from hostd.store import schedules
from hostd.store.access.grants import copy_grants
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import deferring
from hostd.store.objects import CreateObject, create_object
from hostd.store.pipelines.schedule_runs import RecordFire, is_wanted, record_fire
from hostd.store.work import jobs
from hostd.store.work.job_records import app_id_of
from hostd.store.work.job_replays import NEVER_US

INPUT_PREFIX = "input of "
"""Begins the name of an input's volume. No name that a user can choose has a space."""
TABLES = f"""
CREATE TRIGGER schedule_ends_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 BEGIN
    DELETE FROM schedules WHERE function_id = new.id;
END;
CREATE TRIGGER runs_end_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 AND EXISTS (SELECT 1 FROM schedule_runs WHERE schedule_id = new.id) BEGIN
    {deferring("schedule", "new.id")};
END;
CREATE TRIGGER replaced_templates_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM replaced_templates WHERE schedule_id = old.id;
END;
"""  # noqa: S608 - constants


class AddPipelineJob(jobs.AddJob, frozen=True, kw_only=True):
    """Add a job with its schedule, or with an empty volume for each of its inputs."""

    fire: RecordFire | None = None
    """The job is this run of a schedule. Nothing is added if that is gone or has run already."""
    namesakes: tuple[str, ...] | None = None
    """The owner's scheduled jobs of the same name, as the proposer has seen them: one at most.

    The new template takes over that one's schedule. None means that nothing was checked.
    """


class FillInput(Change, frozen=True, kw_only=True):
    """Give the volume of an input its files. The first command for a volume counts."""

    volume_id: str
    image_id: ImageId
    entries: int
    size_bytes: int


def _add(db: sqlite3.Connection, index: int, job: AddPipelineJob) -> None:
    if db.execute("SELECT 1 FROM jobs WHERE id = ?", (job.id,)).fetchone():
        return
    if job.fire is not None and not is_wanted(db, job.fire):
        return
    if job.namesakes is not None and job.namesakes != _namesakes(db, job):
        raise Reject(
            ConflictError(
                f"another scheduled job {job.name} has just been submitted", hint="submit it again"
            )
        )
    for path, volume_id in job.program.input_volumes().items():
        _add_input(db, index, job, path, volume_id)
    jobs.DOMAIN.commands[jobs.AddJob](db, index, job)
    if job.fire is not None:
        record_fire(db, index, job.fire)
    elif job.terms.schedule is not None:
        _add_schedule(db, job, job.terms.schedule)
    if job.status.state == "failed":
        notice = job.id, job.status.reason, job.at_us
        db.execute("INSERT INTO job_notices VALUES (NULL, ?, 'failed', ?, ?)", notice)


def _namesakes(db: sqlite3.Connection, job: AddPipelineJob) -> tuple[str, ...]:
    rows = db.execute(
        "SELECT id FROM schedules s CROSS JOIN jobs j ON j.id = s.function_id"
        " WHERE j.name = ? AND j.owner = ? AND j.environment = ?",
        (job.name, job.owner, job.environment),
    )
    return tuple(row[0] for row in rows)


def _add_schedule(db: sqlite3.Connection, job: AddPipelineJob, schedule: Schedule) -> None:
    for old_id in job.namesakes or ():
        schedules.hand_over_schedule(db, old_id, job.id)
        copy_grants(db, old_id, job.id)
    schedules.put_schedule(
        db,
        job.id,
        schedule,
        app_id=app_id_of(job.id),
        environment=job.environment,
        name=job.name,
        at_us=job.at_us,
    )


def _add_input(
    db: sqlite3.Connection, index: int, job: AddPipelineJob, path: str, volume_id: str
) -> None:
    volume = CreateObject(
        at_us=job.at_us,
        id=volume_id,
        object_kind="volume",
        environment=job.environment,
        name=f"{INPUT_PREFIX}{job.id} at {path}",
        expires_at_us=NEVER_US,
        owner_name=job.owner,
        is_private=bool(job.owner),
    )
    create_object(db, index, volume)
    name = next(f"job {each.job}" for each in job.program.inputs if each.path == path)
    db.execute("INSERT INTO replay_volumes VALUES (?, ?, ?, 1)", (volume_id, job.id, name))


def _fill(db: sqlite3.Connection, _index: int, files: FillInput) -> None:
    db.execute(
        "INSERT OR IGNORE INTO volume_versions"
        " SELECT id, 1, ?, ?, ?, '', 0, ?, 0, '' FROM objects WHERE id = ?",
        (files.image_id, files.entries, files.size_bytes, files.at_us, files.volume_id),
    )


DOMAIN = Domain(tables=TABLES, commands={AddPipelineJob: _add, FillInput: _fill})
