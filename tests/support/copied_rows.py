"""Gives a stopped host a long history, by copying the rows that a few real pieces of work have left."""

import os
import sqlite3
from collections.abc import Sequence
from typing import NamedTuple

from hostd.ids import derived_id, made_at_us

KEY_COLUMNS = ("id", "job_id", "container_id", "subject", "app_id", "function_id", "call_id")
KEY_COLUMNS += ("work_id",)
NOT_COPIED = ("log", "usage_marks", "job_notices", "writers", "volume_writers", "read_leases")
NAMED = ("jobs", "apps", "sandboxes")
"""The copies in these tables get names of their own."""


class Copy(NamedTuple):
    at_us: int
    name: str
    owner: str
    number: int | None = None
    """The number of a job. Other kinds get the next one."""


class Original:
    """The rows of one job, call, sandbox or app, in all tables of the state."""

    def __init__(self, db: sqlite3.Connection, ident: str) -> None:
        self._db = db
        parts = (
            "SELECT container_id FROM job_attempts WHERE job_id = ?1 AND container_id != ?1"
            " UNION SELECT id FROM functions WHERE app_id = ?1"
        )
        self._ids = [ident, *(row[0] for row in db.execute(parts, (ident,)))]
        self._made_at_us = made_at_us(ident, 0)
        tables = "SELECT name FROM pragma_table_list WHERE type = 'table' AND schema = 'main'"
        self._inserts = [
            insert
            for (table,) in db.execute(tables).fetchall()
            if table not in NOT_COPIED and not (ident.startswith("ap-") and table == "calls")
            for insert in self._inserts_into(table)
        ]

    def _inserts_into(self, table: str) -> list[tuple[str, dict[str, object]]]:
        columns = self._db.execute("SELECT name, type, pk FROM pragma_table_info(?)", (table,))
        columns = columns.fetchall()
        keys = [name for name, _, _ in columns if name in KEY_COLUMNS]
        if not keys:
            return []
        among = ", ".join(f"'{each}'" for each in self._ids)
        where = " OR ".join(f"{key} IN ({among})" for key in keys)
        inserts = []
        for row in self._db.execute(f"SELECT * FROM {table} WHERE {where}").fetchall():
            values = ", ".join(
                self._expression(table, column, value)
                for column, value in zip(columns, row, strict=True)
            )
            constants = {name: value for (name, _, _), value in zip(columns, row, strict=True)}
            inserts.append(
                (f"INSERT OR IGNORE INTO {table} SELECT {values} FROM copies", constants)
            )
        return inserts

    def _expression(self, table: str, column: tuple[str, str, int], value: object) -> str:
        name, kind, place_in_key = column
        if name == "number" and place_in_key:
            return "number"
        if name == "owner" or (name == "name" and table in NAMED):
            return name
        if name.endswith("_us") and isinstance(value, int) and value > 10**15:
            return f":{name} + shift_us"
        if name == "key" and table == "calls":
            return "suffix"
        expression = f":{name}"
        for place, ident in enumerate(self._ids):
            if ident in str(value):
                copied = f"'{ident[:3]}' || suffix || '{place:02x}'"
                expression = f"CAST(replace({expression}, '{ident}', {copied}) AS {kind})"
        return expression

    def copy(self, copies: Sequence[Copy]) -> None:
        """Add the copies, whose ids and times are those of work from their own moments."""
        db = self._db
        db.execute("CREATE TEMP TABLE IF NOT EXISTS copies (number, name, owner, shift_us, suffix)")
        db.execute("DELETE FROM copies")
        rows = (
            (each.number, each.name, each.owner, each.at_us - self._made_at_us, _digits(each.at_us))
            for each in copies
        )
        db.executemany("INSERT INTO copies VALUES (?, ?, ?, ?, ?)", rows)
        for sql, constants in self._inserts:
            db.execute(sql, constants)


def _digits(at_us: int) -> str:
    """Return all but the last two digits of an id that was made at a time."""
    time_digits = derived_id("", (at_us // 1_000 << 206).to_bytes(32, "big"))[1:11]
    return time_digits + os.urandom(7).hex()
