"""Brings a state from schema 8 to schema 9, which is that of 0.8.0.

Besides changing tables, it writes down what releases up to 0.7.0 worked out from older rows
whenever they read them.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script
from hostd.migrations.state import (
    collisions,
    deferred_deletions,
    grants,
    job_calls,
    job_indexes,
    lasting_data,
    members,
    rented_work,
    schedule_runs,
    volume_history,
    volume_locks,
)

_EXTEND_META: Final = """
ALTER TABLE meta ADD COLUMN migrated_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE meta ADD COLUMN switch TEXT NOT NULL DEFAULT '';
"""
_FOLD_SYSTEM_TIMES: Final = """
ALTER TABLE job_attempts ADD COLUMN system_s REAL;
UPDATE job_attempts SET system_s = (
    SELECT system_s FROM system_times WHERE system_times.container_id = job_attempts.container_id
) WHERE container_id IN (SELECT container_id FROM system_times);
DROP TRIGGER system_time_goes_with_attempt;
DROP TABLE system_times;
"""
_ADD_CALL_VERSIONS: Final = "ALTER TABLE calls ADD COLUMN version INTEGER NOT NULL DEFAULT 0"
_DROP_MISSED_COMMITS: Final = """
DROP TRIGGER missed_commits_go_with_attempt;
DROP TABLE missed_commits;
"""
"""The logs of those attempts have the same sentences."""
_RECORD_CANCELLATIONS: Final = """
INSERT OR IGNORE INTO job_actions
SELECT job_id, position, 'cancelled', at_us, substr(reason, length('was cancelled by ') + 1), 0
FROM (
    SELECT t.job_id, t.position, t.reason, max(j.ended_at_us, j.submitted_at_us) AS at_us
    FROM job_tasks t JOIN jobs j ON j.id = t.job_id WHERE t.state = 'cancelled'
    UNION ALL
    SELECT id, -1, reason, max(ended_at_us, submitted_at_us) FROM jobs WHERE is_cancelled
) AS c
WHERE reason GLOB 'was cancelled by ?*' AND NOT EXISTS (
    SELECT 1 FROM job_actions a
    WHERE a.job_id = c.job_id AND a.position IN (c.position, -1) AND a.code = 'cancelled'
    AND NOT EXISTS (
        SELECT 1 FROM job_actions r WHERE r.job_id = c.job_id AND r.position IN (c.position, -1)
        AND r.code = 'rerun' AND r.rowid > a.rowid
    )
)
ORDER BY job_id, position DESC
"""
"""Release 0.2.0 recorded who had cancelled a task only in a sentence. The first record counts, so
that of a single task precedes that of its whole job, which has the position -1."""
_RECORD_MOVES_FROM_FAILED_GPUS: Final = """
INSERT OR IGNORE INTO job_actions
SELECT job_id, position, 'left_failed_gpu', started_at_us, '', number FROM job_attempts t
WHERE stop_reason GLOB 'was interrupted: its GPU has failed*' AND job_id IN (SELECT id FROM jobs)
AND NOT EXISTS (
    SELECT 1 FROM job_actions a
    WHERE (a.job_id, a.position, a.code) = (t.job_id, t.position, 'left_failed_gpu')
)
ORDER BY job_id, position, number, rank
"""
_RECORD_FILES_OF_LAST_ATTEMPTS: Final = """
INSERT OR IGNORE INTO attempt_files (container_id, files)
SELECT a.container_id, f.files FROM (
    SELECT job_id, position, 0 AS rank, files FROM job_tasks WHERE files != ''
    UNION ALL SELECT job_id, position, rank, files FROM job_rank_files
) AS f JOIN job_tasks t USING (job_id, position)
JOIN job_attempts a ON (a.job_id, a.position, a.number, a.rank)
    = (f.job_id, f.position, t.attempts, f.rank)
WHERE a.ended_at_us > 0 AND EXISTS (
    SELECT 1 FROM job_attempts saver
    WHERE (saver.job_id, saver.position) = (a.job_id, a.position) AND saver.saved_at_us > 0
) AND NOT EXISTS (
    SELECT 1 FROM job_attempts other WHERE (other.job_id, other.position) = (a.job_id, a.position)
    AND (other.container_id IN (SELECT container_id FROM attempt_files)
        OR other.container_id IN (SELECT container_id FROM dropped_attempt_files))
)
"""
"""Releases before 0.5.0 kept only the last files of a task, and not those of each attempt."""
_RECORD_OWNERS_OF_VOLUMES: Final = """
INSERT OR IGNORE INTO owners
SELECT o.id, u.name FROM objects o JOIN users u ON u.id = o.owner WHERE o.kind = 'volume'
"""
"""Release 0.1.0 recorded only the user whose quota a volume counted towards."""
_END_SANDBOXES_WITHOUT_ATTEMPTS: Final = """
UPDATE sandboxes SET ended_at_us = created_at_us, returncode = 137, reason = 'hostd was restarted'
WHERE ended_at_us IS NULL AND id NOT IN (SELECT container_id FROM job_attempts)
"""
"""Releases before 0.3.0 started such sandboxes. Their true end is unknown."""


def migrate(db: sqlite3.Connection) -> None:
    """Change the tables, and complete the rows of earlier releases."""
    run_script(db, _EXTEND_META)
    run_script(db, _FOLD_SYSTEM_TIMES)
    run_script(db, _DROP_MISSED_COMMITS)
    db.execute(_ADD_CALL_VERSIONS)
    job_calls.migrate(db)
    members.migrate(db)
    db.execute(_RECORD_CANCELLATIONS)
    db.execute(_RECORD_MOVES_FROM_FAILED_GPUS)
    db.execute(_RECORD_FILES_OF_LAST_ATTEMPTS)
    db.execute(_RECORD_OWNERS_OF_VOLUMES)
    db.execute(_END_SANDBOXES_WITHOUT_ATTEMPTS)
    grants.migrate(db)
    rented_work.migrate(db)
    collisions.migrate(db)
    volume_history.migrate(db)
    schedule_runs.migrate(db)
    volume_locks.migrate(db)
    job_indexes.migrate(db)
    lasting_data.migrate(db)
    deferred_deletions.migrate(db)
