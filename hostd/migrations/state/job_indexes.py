"""Adds the summaries and indexes by which ended jobs and images are listed and searched."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_TABLES: Final = """
DROP INDEX jobs_ended;
DROP INDEX jobs_by_state;
DROP INDEX jobs_by_owner;
CREATE INDEX jobs_by_owner ON jobs (owner);
CREATE INDEX images_by_time ON images (created_at_us DESC, id);
CREATE INDEX job_attempts_lost ON job_attempts (host_id) WHERE outcome = 'lost';
CREATE INDEX jobs_by_duration ON jobs (length(ended_at_us - submitted_at_us), ended_at_us)
    WHERE ended_at_us != 0;
CREATE INDEX jobs_by_slurm_name
    ON jobs (coalesce(json_extract(program, '$.slurm.wishes.name'), name), ended_at_us)
    WHERE ended_at_us != 0;
CREATE TABLE ended_jobs_by_owner (
    owner        TEXT NOT NULL,
    state        TEXT NOT NULL,
    jobs         INTEGER NOT NULL,
    last_end_us  INTEGER NOT NULL,
    PRIMARY KEY (owner, state)
) STRICT, WITHOUT ROWID;
CREATE TABLE ended_jobs_by_name (
    name         TEXT NOT NULL,
    owner        TEXT NOT NULL,
    state        TEXT NOT NULL,
    jobs         INTEGER NOT NULL,
    last_end_us  INTEGER NOT NULL,
    PRIMARY KEY (name, owner, state)
) STRICT, WITHOUT ROWID;
CREATE TABLE ended_job_names (
    name         TEXT NOT NULL PRIMARY KEY,
    jobs         INTEGER NOT NULL,
    last_end_us  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX ended_job_names_by_end ON ended_job_names (last_end_us);
CREATE INDEX ended_names_of_owner ON ended_jobs_by_name (owner, state, jobs, last_end_us);
CREATE TRIGGER added_group_is_counted AFTER INSERT ON ended_jobs_by_name BEGIN
    INSERT INTO ended_job_names VALUES (new.name, new.jobs, new.last_end_us)
    ON CONFLICT DO UPDATE SET jobs = jobs + new.jobs,
        last_end_us = max(last_end_us, new.last_end_us);
END;
CREATE TRIGGER changed_group_is_counted AFTER UPDATE ON ended_jobs_by_name BEGIN
    UPDATE ended_job_names SET jobs = jobs + new.jobs - old.jobs,
        last_end_us = (SELECT max(last_end_us) FROM ended_jobs_by_name WHERE name = new.name)
    WHERE name = new.name;
END;
CREATE TRIGGER deleted_group_is_not_counted AFTER DELETE ON ended_jobs_by_name BEGIN
    DELETE FROM ended_job_names WHERE name = old.name AND jobs = old.jobs;
    UPDATE ended_job_names SET jobs = jobs - old.jobs,
        last_end_us = (SELECT max(last_end_us) FROM ended_jobs_by_name WHERE name = old.name)
    WHERE name = old.name;
END;
CREATE INDEX jobs_by_owner_and_state ON jobs (owner, state, ended_at_us) WHERE ended_at_us != 0;
CREATE INDEX jobs_by_name_owner_and_state ON jobs (name, owner, state, ended_at_us)
    WHERE ended_at_us != 0;
CREATE TRIGGER added_job_is_counted AFTER INSERT ON jobs BEGIN
    INSERT INTO ended_jobs_by_owner SELECT new.owner, new.state, 1, new.ended_at_us
    WHERE new.ended_at_us > 0
    ON CONFLICT DO UPDATE SET jobs = jobs + 1, last_end_us = max(last_end_us, new.ended_at_us);
    INSERT INTO ended_jobs_by_name SELECT new.name, new.owner, new.state, 1, new.ended_at_us
    WHERE new.ended_at_us > 0
    ON CONFLICT DO UPDATE SET jobs = jobs + 1, last_end_us = max(last_end_us, new.ended_at_us);
END;
CREATE TRIGGER changed_job_is_counted AFTER UPDATE OF name, owner, state, ended_at_us ON jobs
WHEN old.ended_at_us > 0 OR new.ended_at_us > 0 BEGIN
    DELETE FROM ended_jobs_by_owner WHERE (owner, state) = (old.owner, old.state)
    AND old.ended_at_us > 0 AND jobs = 1;
    UPDATE ended_jobs_by_owner SET jobs = jobs - 1,
        last_end_us = (SELECT max(ended_at_us) FROM jobs WHERE ended_at_us != 0
            AND (owner, state) = (old.owner, old.state))
    WHERE (owner, state) = (old.owner, old.state)
    AND old.ended_at_us > 0;
    DELETE FROM ended_jobs_by_name WHERE (name, owner, state) = (old.name, old.owner, old.state)
    AND old.ended_at_us > 0 AND jobs = 1;
    UPDATE ended_jobs_by_name SET jobs = jobs - 1,
        last_end_us = (SELECT max(ended_at_us) FROM jobs WHERE ended_at_us != 0
            AND (name, owner, state) = (old.name, old.owner, old.state))
    WHERE (name, owner, state) = (old.name, old.owner, old.state)
    AND old.ended_at_us > 0;
    INSERT INTO ended_jobs_by_owner SELECT new.owner, new.state, 1, new.ended_at_us
    WHERE new.ended_at_us > 0
    ON CONFLICT DO UPDATE SET jobs = jobs + 1, last_end_us = max(last_end_us, new.ended_at_us);
    INSERT INTO ended_jobs_by_name SELECT new.name, new.owner, new.state, 1, new.ended_at_us
    WHERE new.ended_at_us > 0
    ON CONFLICT DO UPDATE SET jobs = jobs + 1, last_end_us = max(last_end_us, new.ended_at_us);
END;
CREATE TRIGGER deleted_job_is_not_counted AFTER DELETE ON jobs BEGIN
    DELETE FROM ended_jobs_by_owner WHERE (owner, state) = (old.owner, old.state)
    AND old.ended_at_us > 0 AND jobs = 1;
    UPDATE ended_jobs_by_owner SET jobs = jobs - 1,
        last_end_us = (SELECT max(ended_at_us) FROM jobs WHERE ended_at_us != 0
            AND (owner, state) = (old.owner, old.state))
    WHERE (owner, state) = (old.owner, old.state)
    AND old.ended_at_us > 0;
    DELETE FROM ended_jobs_by_name WHERE (name, owner, state) = (old.name, old.owner, old.state)
    AND old.ended_at_us > 0 AND jobs = 1;
    UPDATE ended_jobs_by_name SET jobs = jobs - 1,
        last_end_us = (SELECT max(ended_at_us) FROM jobs WHERE ended_at_us != 0
            AND (name, owner, state) = (old.name, old.owner, old.state))
    WHERE (name, owner, state) = (old.name, old.owner, old.state)
    AND old.ended_at_us > 0;
END;
"""
_VERSION_READERS: Final = """
DROP INDEX job_volumes_by_image;
CREATE INDEX job_volumes_by_image ON job_volumes (volume_id, image_id, job_id);
CREATE TABLE version_readers (
    volume_id  TEXT NOT NULL,
    image_id   TEXT NOT NULL,
    jobs       INTEGER NOT NULL,
    PRIMARY KEY (volume_id, image_id)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER reader_is_counted AFTER INSERT ON job_volumes WHEN NOT EXISTS (
    SELECT 1 FROM job_volumes WHERE rowid != new.rowid
    AND (job_id, volume_id, image_id) = (new.job_id, new.volume_id, new.image_id)
) BEGIN
    INSERT INTO version_readers VALUES (new.volume_id, new.image_id, 1)
    ON CONFLICT DO UPDATE SET jobs = jobs + 1;
END;
CREATE TRIGGER deleted_reader_is_not_counted AFTER DELETE ON job_volumes WHEN NOT EXISTS (
    SELECT 1 FROM job_volumes
    WHERE (job_id, volume_id, image_id) = (old.job_id, old.volume_id, old.image_id)
) BEGIN
    UPDATE version_readers SET jobs = jobs - 1
    WHERE (volume_id, image_id) = (old.volume_id, old.image_id);
    DELETE FROM version_readers
    WHERE (volume_id, image_id, jobs) = (old.volume_id, old.image_id, 0);
END;
INSERT INTO version_readers SELECT volume_id, image_id, count(DISTINCT job_id) FROM job_volumes
GROUP BY volume_id, image_id;
"""
_COUNT_ENDED_JOBS: Final = """
INSERT INTO ended_jobs_by_name SELECT name, owner, state, count(*), max(ended_at_us) FROM jobs
WHERE ended_at_us != 0 GROUP BY name, owner, state;
INSERT INTO ended_jobs_by_owner SELECT owner, state, sum(jobs), max(last_end_us)
FROM ended_jobs_by_name GROUP BY owner, state;
"""


def migrate(db: sqlite3.Connection) -> None:
    """Create the tables, and count the jobs that the state has."""
    run_script(db, _TABLES)
    run_script(db, _COUNT_ENDED_JOBS)
    run_script(db, _VERSION_READERS)
