"""Looks into the state of a running daemon, without changing or creating its file."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any


def first_value(data_dir: Path, sql: str) -> Any:
    """Return the first value of a query, or None if it has no row or the state is being made."""
    try:
        with closing(sqlite3.connect(f"file:{data_dir}/state.db?mode=ro", uri=True)) as db:
            return (db.execute(sql).fetchone() or (None,))[0]
    except sqlite3.OperationalError:
        return None
