"""The numbered steps for the state database, in a data directory, a backup or an export."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Mapping
from typing import Final

from hostd.migrations.sql import transaction
from hostd.migrations.state import schema_8, schema_9

STEPS: Final[Mapping[int, Callable[[sqlite3.Connection], None]]] = {
    8: schema_8.migrate,
    9: schema_9.migrate,
}
"""Each schema version, with the step that brings a file of the version before to it. The first
step accepts all earlier versions."""


def migrate_state(db: sqlite3.Connection) -> None:
    """Run the steps that a state lacks, and record the log index at which they ran.

    All steps share one transaction, so a failure leaves a file that its own release still opens.

    Args:
        db: a connection in autocommit mode to a state that is older than the last step.
    """
    with transaction(db):
        (version,) = db.execute("PRAGMA user_version").fetchone()
        for number, step in STEPS.items():
            if version < number:
                step(db)
                db.execute(f"PRAGMA user_version = {number:d}")
        db.execute("UPDATE meta SET migrated_at = applied")
