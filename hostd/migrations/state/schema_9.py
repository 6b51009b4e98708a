"""Brings a state from schema 8 to schema 9, which is that of 0.8.0."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_EXTEND_META: Final = """
ALTER TABLE meta ADD COLUMN migrated_at INTEGER NOT NULL DEFAULT 0;
ALTER TABLE meta ADD COLUMN switch TEXT NOT NULL DEFAULT '';
ALTER TABLE meta ADD COLUMN lab_bundle TEXT NOT NULL DEFAULT '';
"""
_FOLD_SYSTEM_TIMES: Final = """
ALTER TABLE job_attempts ADD COLUMN system_s REAL;
UPDATE job_attempts SET system_s = (
    SELECT system_s FROM system_times WHERE system_times.container_id = job_attempts.container_id
) WHERE container_id IN (SELECT container_id FROM system_times);
DROP TRIGGER system_time_goes_with_attempt;
DROP TABLE system_times;
"""


def migrate(db: sqlite3.Connection) -> None:
    """Add the columns for the switch between releases, and fold ``system_times`` away."""
    run_script(db, _EXTEND_META)
    run_script(db, _FOLD_SYSTEM_TIMES)
