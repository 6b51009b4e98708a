"""The cluster's policy. In a state without the row, all is off."""

from __future__ import annotations

import sqlite3

from hostd.model.policy import Policy
from hostd.store.change import Change, Domain

TABLES = """
CREATE TABLE policy (
    one         INTEGER PRIMARY KEY CHECK (one = 1),
    ownership   INTEGER NOT NULL,      -- as in model.Policy
    preemption  INTEGER NOT NULL,
    slurm       INTEGER NOT NULL
) STRICT;
"""
FUNCTION_PREEMPTION, PAUSED = "function_preemption", "paused_since_restore"
"""These switches are rows of ``lab_settings``."""


class SetPolicy(Change, frozen=True, kw_only=True):
    """What is None stays."""

    ownership: bool | None = None
    preemption: bool | None = None
    slurm: bool | None = None


def policy_of(db: sqlite3.Connection) -> Policy:
    """The policy of an open state database."""
    row = db.execute("SELECT ownership, preemption, slurm FROM policy").fetchone() or (0, 0, 0)
    query = "SELECT key FROM lab_settings WHERE key IN (?, ?) AND value = 'on'"
    switches = {key for (key,) in db.execute(query, (FUNCTION_PREEMPTION, PAUSED))}
    return Policy(
        ownership=bool(row[0]),
        preemption=bool(row[1]),
        slurm=bool(row[2]),
        function_preemption=FUNCTION_PREEMPTION in switches,
        is_paused=PAUSED in switches,
    )


def _set(db: sqlite3.Connection, _index: int, command: SetPolicy) -> None:
    db.execute("INSERT OR IGNORE INTO policy VALUES (1, 0, 0, 0)")
    db.execute(
        "UPDATE policy SET ownership = coalesce(?, ownership),"
        " preemption = coalesce(?, preemption), slurm = coalesce(?, slurm)",
        (command.ownership, command.preemption, command.slurm),
    )


DOMAIN = Domain(tables=TABLES, commands={SetPolicy: _set})
