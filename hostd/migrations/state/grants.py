"""The part of the step to schema 9 that puts all kinds of sharing into the table ``grants``.

New things are private from this release on, and what is stored keeps the access that it has. Ended
work gets no rows: the lab may see all work from before ``privacy.private_since_us``, which the
first leader after the migration sets, because a step reads no clock.
"""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_TABLES: Final = """
CREATE TABLE grants (subject TEXT NOT NULL, grantee TEXT NOT NULL, access TEXT NOT NULL,
    has_variables INTEGER NOT NULL, PRIMARY KEY (subject, grantee)) STRICT, WITHOUT ROWID;
CREATE TABLE privacy (one INTEGER PRIMARY KEY CHECK (one = 1), changes INTEGER NOT NULL,
    private_since_us INTEGER NOT NULL) STRICT;
INSERT INTO privacy VALUES (1, 0, -1);
CREATE TABLE stopped_shared_apps (app_id TEXT PRIMARY KEY) STRICT, WITHOUT ROWID;
"""
_KEEP_ACCESS: Final = """
INSERT INTO grants
SELECT id, '*', iif(kind = 'secret' OR id IN protected_volumes, 'read', 'change'), 0
FROM objects JOIN owners ON subject = id WHERE id NOT IN private_objects;
INSERT OR IGNORE INTO grants
SELECT id, '*', iif(id IN protected_volumes, 'read', 'change'), 0
FROM deleted_volumes WHERE owner != '' AND NOT is_private;
INSERT INTO grants
SELECT job_id, user_id, 'read', has_variables FROM job_readers
WHERE user_id = '*' OR user_id IN (SELECT id FROM users);
INSERT INTO grants SELECT id, '*', 'see', 0 FROM apps;
INSERT INTO grants SELECT image_id || '/' || owner, '*', 'read', 0
FROM (SELECT image_id, owner FROM image_owners UNION SELECT image_id, owner FROM own_image_names);
"""
_DROP_EARLIER_TABLES: Final = """
DROP TRIGGER readers_go_with_job;
DROP TRIGGER protection_goes_with_volume;
DROP TRIGGER protection_goes_with_deleted_volume;
DROP TRIGGER owners_go_with_object;
DROP TABLE job_readers;
DROP TABLE protected_volumes;
DROP TABLE private_objects;
ALTER TABLE deleted_volumes DROP COLUMN is_private;
CREATE TRIGGER owners_go_with_object AFTER DELETE ON objects BEGIN
    DELETE FROM owners WHERE subject = old.id;
END;
"""
_NAMES_FOR_EACH_OWNER: Final = """
DROP INDEX objects_by_name;
UPDATE objects SET name = substr(name, 1, instr(name, '/') - 1)
WHERE kind = 'secret' AND instr(name, '/');
CREATE INDEX objects_by_name ON objects (kind, environment, name);
DROP INDEX apps_deployed;
CREATE INDEX apps_deployed ON apps (environment, name) WHERE state = 'deployed';
DROP INDEX sandboxes_by_name;
CREATE INDEX sandboxes_by_name ON sandboxes (environment, app, name)
    WHERE name IS NOT NULL AND ended_at_us IS NULL;
DELETE FROM image_names WHERE (name, image_id) IN (SELECT name, image_id FROM own_image_names);
INSERT OR IGNORE INTO own_image_names
SELECT name, owner, image_id, n.at_us FROM image_names n JOIN image_owners USING (image_id);
DELETE FROM image_names WHERE (name, image_id) IN (SELECT name, image_id FROM own_image_names);
DROP TRIGGER owners_go_with_image;
ALTER TABLE image_owners DROP COLUMN is_unlisted;
CREATE TRIGGER owners_go_with_image AFTER DELETE ON images BEGIN
    DELETE FROM image_owners WHERE image_id = old.id;
    DELETE FROM own_image_names WHERE image_id = old.id;
END;
"""
"""Namesakes among secrets had a suffix. ``image_names`` repeated people's latest names, and had all
names with a slash. Those become their makers', whose next builds then reach the lab as before."""
_TRIGGERS: Final = """
CREATE TRIGGER grant_is_added AFTER INSERT ON grants BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grant_is_deleted AFTER DELETE ON grants BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER group_is_set AFTER INSERT ON shares BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER name_is_reset AFTER INSERT ON user_names BEGIN
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grants_go_with_group AFTER DELETE ON shares BEGIN
    DELETE FROM grants WHERE old.kind = 'group' AND grantee = '@' || old.name;
    UPDATE privacy SET changes = changes + 1;
END;
CREATE TRIGGER grants_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM grants WHERE grantee = old.id;
END;
CREATE TRIGGER grants_go_with_object AFTER DELETE ON objects
WHEN old.id NOT IN (SELECT id FROM deleted_volumes) BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_deleted_volume AFTER DELETE ON deleted_volumes
WHEN old.id NOT IN (SELECT id FROM objects) BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_image AFTER DELETE ON images BEGIN
    DELETE FROM grants WHERE subject >= old.id || '/' AND subject < old.id || '0';
END;
CREATE TRIGGER grants_go_with_app AFTER DELETE ON apps BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER shared_app_stops AFTER UPDATE OF state ON apps
WHEN old.state = 'deployed' AND new.state = 'stopped' BEGIN
    INSERT INTO stopped_shared_apps SELECT DISTINCT subject FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER stopped_apps_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM stopped_shared_apps
    WHERE app_id IN (SELECT subject FROM owners WHERE owner = old.name);
END;
CREATE TRIGGER grants_go_with_job AFTER DELETE ON jobs BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_call AFTER DELETE ON calls BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_sandbox AFTER DELETE ON sandboxes BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
CREATE TRIGGER grants_go_with_snapshot AFTER DELETE ON memory_snapshots BEGIN
    DELETE FROM grants WHERE subject = old.id;
END;
"""


def migrate(db: sqlite3.Connection) -> None:
    """Make the table of grants from the tables that it replaces."""
    for script in (_TABLES, _KEEP_ACCESS, _DROP_EARLIER_TABLES, _NAMES_FOR_EACH_OWNER, _TRIGGERS):
        run_script(db, script)
