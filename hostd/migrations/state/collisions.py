"""Lets the first commit of a file win, which needs no fence for work that is being stopped."""

from __future__ import annotations

import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_TABLES: Final = """
ALTER TABLE job_attempts ADD COLUMN has_collided INTEGER NOT NULL DEFAULT 0;
ALTER TABLE volume_writers DROP COLUMN overtaken_at;
DROP INDEX volume_writers_by_volume;
ALTER TABLE volume_writers DROP COLUMN fence;
CREATE INDEX volume_writers_by_volume ON volume_writers (volume_id);
"""


def migrate(db: sqlite3.Connection) -> None:
    """Change the tables of attempts and of writers."""
    run_script(db, _TABLES)
