"""Copies the outcome of each recorded run of a schedule from its call or job into its row."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_TABLES: Final = """
ALTER TABLE schedules ADD COLUMN created_us INTEGER NOT NULL DEFAULT 0;
ALTER TABLE schedules ADD COLUMN succeeded_us INTEGER NOT NULL DEFAULT 0;
ALTER TABLE schedules ADD COLUMN unreported_us INTEGER;
CREATE TABLE replaced_templates (
    id TEXT PRIMARY KEY, schedule_id TEXT NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX replaced_templates_by_schedule ON replaced_templates (schedule_id);
CREATE TABLE schedule_spawns (call_id TEXT PRIMARY KEY, run_id TEXT NOT NULL) STRICT, WITHOUT ROWID;
CREATE INDEX schedule_spawns_by_run ON schedule_spawns (run_id);
CREATE TABLE dropped_pauses (
    function_id TEXT PRIMARY KEY, app_id TEXT NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE reported_problems (id TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;
CREATE TABLE schedule_runs (
    schedule_id TEXT NOT NULL, due_at_us INTEGER NOT NULL, state TEXT NOT NULL, run_id TEXT,
    cause TEXT NOT NULL, at_us INTEGER NOT NULL, attempts INTEGER NOT NULL, reason TEXT NOT NULL,
    is_extra INTEGER NOT NULL, setback TEXT NOT NULL, setback_us INTEGER NOT NULL,
    PRIMARY KEY (schedule_id, due_at_us)
) STRICT, WITHOUT ROWID;
CREATE INDEX schedule_runs_by_run ON schedule_runs (run_id) WHERE run_id IS NOT NULL;
CREATE INDEX schedule_runs_open ON schedule_runs (schedule_id) WHERE state = 'running';
CREATE INDEX schedule_setbacks ON schedule_runs (schedule_id, setback_us) WHERE setback != '';
CREATE TABLE schedule_queue (
    schedule_id TEXT NOT NULL, due_at_us INTEGER NOT NULL, cause TEXT NOT NULL,
    at_us INTEGER NOT NULL, parallel INTEGER NOT NULL, PRIMARY KEY (schedule_id, due_at_us)
) STRICT, WITHOUT ROWID;
CREATE INDEX schedule_queue_in_order ON schedule_queue (schedule_id, cause DESC, due_at_us);
"""
_ROWS: Final = """
INSERT INTO schedule_runs
SELECT function_id, due_at_us, coalesce(
    CASE WHEN call_id IS NULL THEN 'skipped' END,
    (SELECT CASE WHEN c.ended_at_us = 0 THEN 'running'
        WHEN json_extract(c.problem, '$.code') = 'cancelled' THEN 'cancelled'
        WHEN c.failed OR c.problem IS NOT NULL THEN 'failed' ELSE 'succeeded' END
    FROM calls c WHERE c.id = call_id),
    (SELECT CASE WHEN j.ended_at_us = 0 THEN 'running' ELSE j.state END
    FROM jobs j WHERE j.id = call_id),
    'unknown'
), call_id, CASE WHEN outcome = 'by hand' THEN 'hand' ELSE 'schedule' END, at_us,
    call_id IS NOT NULL, CASE WHEN call_id IS NULL THEN 'the earlier run had not ended' ELSE '' END,
    outcome = 'by hand', '', at_us
FROM schedule_fires;
UPDATE schedule_runs SET setback = state WHERE state IN ('failed', 'skipped');
UPDATE schedules SET succeeded_us = coalesce((
    SELECT max(at_us) FROM schedule_runs
    WHERE schedule_id = function_id AND state IN ('succeeded', 'unknown')
), 0), created_us = CASE WHEN json_extract(schedule, '$.cron') IS NULL THEN min(anchor_us, coalesce(
    (SELECT min(due_at_us) FROM schedule_runs WHERE schedule_id = function_id), anchor_us
)) ELSE considered_us END;
DROP TRIGGER schedule_ends_with_job;
DROP TABLE schedule_fires;
"""
"""Earlier releases recorded no missed times, so a backfill computes those of a cron expression.

It cannot compute those of a period, which each deployment began anew.
"""
_TRIGGERS: Final = """
CREATE TRIGGER schedule_ends_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 BEGIN
    DELETE FROM schedules WHERE function_id = new.id;
    DELETE FROM schedule_runs WHERE schedule_id = new.id;
END;
CREATE TRIGGER replaced_templates_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM replaced_templates WHERE schedule_id = old.id;
END;
CREATE TRIGGER queue_goes_with_schedule AFTER DELETE ON schedules BEGIN
    DELETE FROM schedule_queue WHERE schedule_id = old.function_id;
END;
CREATE TRIGGER scheduled_run_follows_call AFTER UPDATE OF ended_at_us ON calls
WHEN new.ended_at_us != old.ended_at_us
AND EXISTS (SELECT 1 FROM schedule_runs WHERE run_id = new.id) BEGIN
    INSERT OR IGNORE INTO schedule_spawns SELECT id, new.id FROM calls
    WHERE +ended_at_us = 0 AND id IN (
        WITH RECURSIVE below (id) AS (
            SELECT id FROM calls WHERE parent = new.id
            UNION SELECT calls.id FROM below JOIN calls ON calls.parent = below.id
        ) SELECT id FROM below
    ) AND (SELECT owner FROM owners WHERE subject = calls.id)
        IS (SELECT owner FROM owners WHERE subject = new.id);
    UPDATE schedule_runs SET reason = '', state = CASE WHEN new.ended_at_us = 0 THEN 'running'
        WHEN json_extract(new.problem, '$.code') = 'cancelled' THEN 'cancelled'
        WHEN new.failed OR new.problem IS NOT NULL THEN 'failed'
        WHEN EXISTS (SELECT 1 FROM schedule_spawns WHERE run_id = new.id) THEN 'running'
        ELSE 'succeeded' END
    WHERE run_id = new.id;
END;
CREATE TRIGGER scheduled_run_follows_spawn AFTER UPDATE OF ended_at_us ON calls
WHEN new.ended_at_us > 0 AND EXISTS (SELECT 1 FROM schedule_spawns WHERE call_id = new.id) BEGIN
    INSERT OR IGNORE INTO schedule_spawns SELECT id,
    (SELECT run_id FROM schedule_spawns WHERE call_id = new.id) FROM calls
    WHERE +ended_at_us = 0 AND id IN (
        WITH RECURSIVE below (id) AS (
            SELECT id FROM calls WHERE parent = new.id
            UNION SELECT calls.id FROM below JOIN calls ON calls.parent = below.id
        ) SELECT id FROM below
    ) AND (SELECT owner FROM owners WHERE subject = calls.id)
        IS (SELECT owner FROM owners WHERE subject = new.id);
    UPDATE schedule_runs SET reason = 'its spawned call ' || new.id || ' has not succeeded',
        state = CASE json_extract(new.problem, '$.code') WHEN 'cancelled' THEN 'cancelled'
        ELSE 'failed' END
    WHERE run_id = (SELECT run_id FROM schedule_spawns WHERE call_id = new.id)
    AND state = 'running' AND (new.failed OR new.problem IS NOT NULL);
    UPDATE schedule_runs SET state = 'succeeded'
    WHERE run_id = (SELECT run_id FROM schedule_spawns WHERE call_id = new.id)
    AND state = 'running' AND NOT EXISTS (
        SELECT 1 FROM schedule_spawns s WHERE s.run_id = schedule_runs.run_id AND call_id != new.id
    ) AND (SELECT ended_at_us FROM calls WHERE id = schedule_runs.run_id) > 0;
    DELETE FROM schedule_spawns WHERE call_id = new.id;
END;
CREATE TRIGGER scheduled_run_follows_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us != old.ended_at_us BEGIN
    UPDATE schedule_runs SET state = CASE WHEN new.ended_at_us = 0 THEN 'running' ELSE new.state END
    WHERE run_id = new.id;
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
"""


def migrate(db: sqlite3.Connection) -> None:
    """Replace the table of fires by that of runs."""
    for script in (_TABLES, _ROWS, _TRIGGERS):
        run_script(db, script)
