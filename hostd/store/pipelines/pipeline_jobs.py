"""Adds the jobs that have inputs, are the template of a schedule, or are one of its runs.

An input is an unnamed volume that goes with its job, like the copy that a replay reads. A schedule
is a row of ``schedules`` under the id of its template, and goes when that job ends.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.ids import ImageId
from hostd.store import schedules
from hostd.store.change import Change, Domain
from hostd.store.objects import CreateObject, create_object
from hostd.store.work import jobs
from hostd.store.work.job_records import app_id_of
from hostd.store.work.job_replays import NEVER_US

INPUT_PREFIX = "input of "
"""Begins the name of an input's volume. No name that a user can choose has a space."""
TABLES = """
CREATE TRIGGER schedule_ends_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 BEGIN
    DELETE FROM schedules WHERE function_id = new.id;
    DELETE FROM schedule_fires WHERE function_id = new.id;
END;
"""


class AddPipelineJob(jobs.AddJob, frozen=True, kw_only=True):
    """Add a job with its schedule, or with an empty volume for each of its inputs."""

    fire: schedules.RecordFire | None = None
    """The job is this run of a schedule. Nothing is added if that is gone or has run already."""


class FillInput(Change, frozen=True, kw_only=True):
    """Give the volume of an input its files. The first command for a volume counts."""

    volume_id: str
    image_id: ImageId
    entries: int
    size_bytes: int


def _add(db: sqlite3.Connection, index: int, job: AddPipelineJob) -> None:
    if db.execute("SELECT 1 FROM jobs WHERE id = ?", (job.id,)).fetchone():
        return
    if job.fire is not None and not _is_due(db, job.fire):
        return
    for path, volume_id in job.program.input_volumes().items():
        _add_input(db, index, job, path, volume_id)
    jobs.DOMAIN.commands[jobs.AddJob](db, index, job)
    if job.terms.schedule is not None and job.fire is None:
        text = msgspec.json.encode(job.terms.schedule).decode()
        db.execute(
            "INSERT INTO schedules VALUES (?, ?, ?, ?, ?, ?, ?, 0, NULL)",
            (job.id, app_id_of(job.id), job.environment, job.name, text, job.at_us, job.at_us),
        )
    if job.fire is not None:
        schedules.DOMAIN.commands[schedules.RecordFire](db, index, job.fire)
    if job.status.state == "failed":
        notice = job.id, job.status.reason, job.at_us
        db.execute("INSERT INTO job_notices VALUES (NULL, ?, 'failed', ?, ?)", notice)


def _is_due(db: sqlite3.Connection, fire: schedules.RecordFire) -> bool:
    sql = "SELECT 1 FROM schedules WHERE function_id = ? AND (considered_us < ? OR ? = 'by hand')"
    return db.execute(sql, (fire.function_id, fire.due_at_us, fire.outcome)).fetchone() is not None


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
        " SELECT id, 1, ?, ?, ?, '', 0, ?, 0 FROM objects WHERE id = ?",
        (files.image_id, files.entries, files.size_bytes, files.at_us, files.volume_id),
    )


DOMAIN = Domain(tables=TABLES, commands={AddPipelineJob: _add, FillInput: _fill})
