"""Brings the state of any release up to 0.6.0 to schema 8, which is that of 0.7.0.

These releases only ever added tables. They added them when they opened a file, and raised its
version later, so a file may already have any of the tables of a higher version.
"""

from __future__ import annotations

import sqlite3
from pathlib import Path
from typing import Final

from hostd.migrations.sql import run_script

_DROP_UNUSED_INDEX: Final = "DROP INDEX IF EXISTS uploads_by_digest"
_COUNT_DICT_ENTRIES: Final = """
INSERT OR REPLACE INTO dict_lengths SELECT dict_id, count(*) FROM dict_entries GROUP BY dict_id
"""
"""Release 0.1.0 kept no lengths of dicts."""
_SPARE_PRESENT_VERSIONS: Final = """
INSERT OR IGNORE INTO unlimited_versions SELECT volume_id, max(version) FROM (
    SELECT volume_id, version FROM volume_versions UNION ALL
    SELECT d.id, json_extract(v.value, '$[1]') FROM deleted_volumes d, json_each(d.versions) v
) GROUP BY volume_id
"""
"""A volume's history had no limit in bytes when these versions were stored."""


def migrate(db: sqlite3.Connection) -> None:
    """Add the missing tables, and fill those whose content follows from older tables."""
    run_script(db, Path(__file__).with_suffix(".sql").read_text())
    db.execute(_DROP_UNUSED_INDEX)
    db.execute(_COUNT_DICT_ENTRIES)
    db.execute(_SPARE_PRESENT_VERSIONS)
