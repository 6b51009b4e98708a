"""Lifts the expiry that releases up to 0.7.0 have stored with data whose maker had set none."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_DICTS: Final = """
DROP INDEX dict_entries_by_use;
ALTER TABLE dict_entries DROP COLUMN used_at_us;
"""
_QUEUES: Final = """
ALTER TABLE queue_partitions ADD COLUMN is_lasting INTEGER NOT NULL DEFAULT 1;
UPDATE queue_partitions SET expires_at_us = 1 << 62 WHERE first < next;
"""
"""A row does not tell a caller's time to live from the default, so all items stay."""
_SNAPSHOTS: Final = """
UPDATE images SET expires_at_us = 1 << 62
WHERE (expires_at_us - created_at_us) / 3600e6 BETWEEN 30 * 24 - 1 AND 30 * 24
AND NOT EXISTS (SELECT 1 FROM memory_snapshots WHERE instr(snapshot, images.id));
"""
"""The default was 30 days from the request, which came shortly before the image was made."""
_EXPIRED_JOB_IMAGES: Final = """
CREATE TABLE expired_job_images (
    image_id  TEXT PRIMARY KEY
) STRICT, WITHOUT ROWID;
CREATE TRIGGER expired_image_comes_back AFTER INSERT ON images BEGIN
    DELETE FROM expired_job_images WHERE image_id = new.id;
END;
"""


def migrate(db: sqlite3.Connection) -> None:
    """Change the tables and their rows."""
    for script in (_DICTS, _QUEUES, _SNAPSHOTS, _EXPIRED_JOB_IMAGES):
        run_script(db, script)
