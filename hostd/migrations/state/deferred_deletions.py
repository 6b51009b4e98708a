"""Adds the deferred deletions, and the indexes that keep the work of each command bounded."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_TABLES: Final = """
ALTER TABLE objects ADD COLUMN content_id TEXT NOT NULL DEFAULT '';
UPDATE objects SET content_id = id;
ALTER TABLE job_volumes ADD COLUMN follows_keep INTEGER NOT NULL DEFAULT 0;
UPDATE job_volumes SET follows_keep = 1 WHERE is_kept OR job_id IN kept_jobs;
DROP INDEX job_volumes_by_job;
CREATE INDEX job_volumes_by_job ON job_volumes (job_id, follows_keep);
DROP TRIGGER dict_entries_go;
DROP TRIGGER queue_partitions_go;
DROP TRIGGER actions_go_with_job;
DROP TRIGGER volumes_go_with_job;
DROP TRIGGER uploaders_go_with_upload;
DROP TRIGGER retired_go_with_volume;
DROP TRIGGER retired_go_with_deleted_volume;
DROP TRIGGER grants_go_with_group;
DROP TRIGGER grants_go_with_user;
DROP TRIGGER stopped_apps_go_with_user;
DROP TRIGGER schedule_ends_with_job;
CREATE TABLE partition_counts (
    queue_id    TEXT PRIMARY KEY,
    partitions  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE deferred_deletions (
    number   INTEGER PRIMARY KEY,
    kind     TEXT NOT NULL,
    subject  ANY NOT NULL,
    is_new   INTEGER NOT NULL DEFAULT 1,
    UNIQUE (subject, kind)
) STRICT;
CREATE INDEX uploads_by_digest ON uploads (digest);
CREATE INDEX uploads_by_time ON uploads (at_us);
CREATE INDEX calls_begun ON calls (app_id, version) WHERE ended_at_us = 0 AND version > 0;
CREATE INDEX calls_with_results ON calls (ended_at_us) WHERE ended_at_us > 0 AND NOT is_expired;
CREATE INDEX artifacts_by_time ON artifacts (at_us) WHERE blob != '';
CREATE INDEX artifact_owners_by_time ON artifacts (at_us) WHERE blob = '';
CREATE INDEX objects_by_content ON objects (content_id);
CREATE INDEX grants_by_grantee ON grants (grantee);
CREATE TRIGGER inputs_go_with_results AFTER UPDATE OF is_expired ON calls
WHEN new.is_expired BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('call', new.id);
END;
CREATE TRIGGER callback_goes_with_call AFTER DELETE ON calls BEGIN
    DELETE FROM callbacks WHERE call_id = old.id;
END;
CREATE TRIGGER dict_entries_go AFTER DELETE ON objects WHEN old.kind = 'dict' BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('dict', old.content_id);
END;
CREATE TRIGGER queue_partitions_go AFTER DELETE ON objects WHEN old.kind = 'queue' BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('queue', old.content_id);
END;
CREATE TRIGGER partition_counts_grow AFTER INSERT ON queue_partitions BEGIN
    INSERT INTO partition_counts VALUES (new.queue_id, 1)
        ON CONFLICT (queue_id) DO UPDATE SET partitions = partitions + 1;
END;
CREATE TRIGGER partition_counts_shrink AFTER DELETE ON queue_partitions BEGIN
    UPDATE partition_counts SET partitions = partitions - 1 WHERE queue_id = old.queue_id;
    DELETE FROM partition_counts WHERE queue_id = old.queue_id AND partitions = 0;
END;
CREATE TRIGGER uploaders_go_with_upload AFTER DELETE ON uploads BEGIN
    DELETE FROM earlier_uploaders WHERE digits = substr(old.sha256, 8, 32);
    DELETE FROM upload_requests WHERE at_us = old.at_us
    AND NOT EXISTS (SELECT 1 FROM uploads WHERE at_us = old.at_us);
END;
CREATE TRIGGER request_goes_with_last_upload AFTER UPDATE OF at_us ON uploads BEGIN
    DELETE FROM upload_requests WHERE at_us = old.at_us
    AND NOT EXISTS (SELECT 1 FROM uploads WHERE at_us = old.at_us);
END;
CREATE TRIGGER volumes_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM objects
    WHERE id IN (SELECT volume_id FROM replay_volumes WHERE job_id = old.id) AND expires_at_us > 0;
    DELETE FROM replay_volumes WHERE job_id = old.id;
END;
CREATE TRIGGER schedule_ends_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 BEGIN
    DELETE FROM schedules WHERE function_id = new.id;
END;
CREATE TRIGGER runs_end_with_job AFTER UPDATE OF ended_at_us ON jobs
WHEN new.ended_at_us > 0 AND EXISTS (SELECT 1 FROM schedule_runs WHERE schedule_id = new.id) BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('schedule', new.id);
END;
CREATE TRIGGER retired_go_with_volume AFTER DELETE ON objects
WHEN old.kind = 'volume' AND old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('volume', old.id);
END;
CREATE TRIGGER retired_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('volume', old.id);
END;
CREATE TRIGGER group_is_deleted AFTER DELETE ON shares BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grants_go_with_group AFTER DELETE ON shares WHEN old.kind = 'group' BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('grantee', '@' || old.name);
END;
CREATE TRIGGER grants_go_with_user AFTER DELETE ON users BEGIN
    INSERT OR IGNORE INTO deferred_deletions (kind, subject) VALUES ('grantee', old.id);
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER stopped_apps_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM stopped_shared_apps
    WHERE (SELECT owner FROM owners WHERE subject = app_id) = old.name;
END;
"""
_ROWS: Final = """
INSERT INTO partition_counts SELECT queue_id, count(*) FROM queue_partitions GROUP BY queue_id;
DELETE FROM upload_requests WHERE at_us NOT IN (SELECT at_us FROM uploads);
"""


def migrate(db: sqlite3.Connection) -> None:
    """Change the tables, and count the partitions of each queue."""
    run_script(db, _TABLES)
    run_script(db, _ROWS)
