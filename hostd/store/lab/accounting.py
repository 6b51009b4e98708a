"""What each owner has held and used, day by day, and the curves of jobs' attempts.

Each host tells how far its containers have come (``runtime/meter.py``). The state remembers that
for each container and adds only what is new, so a command may be repeated, and the next daemon of
a host goes on where the last one stopped.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from typing import Any, Final

import msgspec

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

DAY_US: Final = 86_400_000_000
ENDED_KEPT_US: Final = DAY_US
"""How long the mark of an ended container keeps a repeated command from counting."""
OPEN_KEPT_US: Final = 90 * DAY_US

TABLES = """
CREATE TABLE usage_days (
    day         INTEGER NOT NULL,   -- since the epoch, UTC
    owner       TEXT NOT NULL,      -- as in owners; empty: the work that is everybody's
    group_name  TEXT NOT NULL,      -- of the owner at that time; empty: none
    kind        TEXT NOT NULL,      -- model.AllocationKind
    gpu_held_s  REAL NOT NULL,
    gpu_used_s  REAL NOT NULL,
    cpu_held_s  REAL NOT NULL,
    cpu_used_s  REAL NOT NULL,
    PRIMARY KEY (day, owner, group_name, kind)
) STRICT, WITHOUT ROWID;

CREATE TABLE usage_marks (          -- how far each container is counted
    id             TEXT PRIMARY KEY,
    until_us       INTEGER NOT NULL,
    cpu_s          REAL NOT NULL,
    expires_at_us  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX usage_marks_by_expiry ON usage_marks (expires_at_us);

CREATE TABLE job_curves (
    container_id  TEXT PRIMARY KEY, -- job_attempts.container_id
    curve         TEXT NOT NULL     -- JSON of runtime.curve.Curve
) STRICT;
CREATE TRIGGER job_curves_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM job_curves WHERE container_id = old.container_id;
END;
"""

KEYS: Final = {
    "user": "owner",
    "group": "group_name",
    "week": "date((day - (day + 3) % 7) * 86400, 'unixepoch')",  # Day 0 was a Thursday.
    "kind": "kind",
}
"""What usage can be summed by, and its SQL."""
MODEL_KEYS: Final = {**{key: KEYS[key] for key in ("user", "group", "week")}, "model": "model"}
"""What the use of served models can be summed by, and its SQL."""


class Reading(msgspec.Struct, frozen=True, array_like=True):
    """How far one container has come."""

    id: str
    owner: str
    kind: str
    """That of its allocation, or ``by hand`` for the use of GPUs outside hostd."""
    cores: float
    gpus: float
    since_us: int
    until_us: int
    cpu_s: float
    """Since it started."""
    gpu_busy: float
    """Of its GPUs since the last reading, from 0 to 1."""
    has_ended: bool


class RecordReadings(Change, frozen=True, kw_only=True):
    """Count what is new in these readings, and keep these curves."""

    readings: tuple[Reading, ...]
    curves: tuple[tuple[str, str], ...] = ()
    """Container and JSON; that of a container which is no attempt of a job is dropped."""


def _record(db: sqlite3.Connection, _index: int, command: RecordReadings) -> None:
    for reading in command.readings:
        _count(db, reading, command.at_us)
    db.execute("DELETE FROM usage_marks WHERE expires_at_us < ?", (command.at_us,))
    db.executemany(
        "INSERT OR REPLACE INTO job_curves"
        " SELECT container_id, ?2 FROM job_attempts WHERE container_id = ?1",
        command.curves,
    )


def _count(db: sqlite3.Connection, reading: Reading, now_us: int) -> None:
    mark = db.execute("SELECT until_us, cpu_s FROM usage_marks WHERE id = ?", (reading.id,))
    since_us, cpu_before_s = mark.fetchone() or (reading.since_us, 0.0)
    until_us, cpu_s = reading.until_us, max(reading.cpu_s, cpu_before_s)
    if until_us <= since_us:
        return
    kept_us = ENDED_KEPT_US if reading.has_ended else OPEN_KEPT_US
    db.execute(
        "INSERT OR REPLACE INTO usage_marks VALUES (?, ?, ?, ?)",
        (reading.id, until_us, cpu_s, now_us + kept_us),
    )
    member = db.execute(
        "SELECT group_name FROM shares WHERE kind = 'user' AND name = ?", (reading.owner,)
    )
    (group,) = member.fetchone() or ("",)
    # The bound is for a clock that was set from 1970.
    since_us = max(since_us, until_us - OPEN_KEPT_US)
    cpu_used = (cpu_s - cpu_before_s) * 1e6 / (until_us - since_us)
    rates = reading.gpus, reading.gpus * reading.gpu_busy, reading.cores, cpu_used
    for day in range(since_us // DAY_US, (until_us - 1) // DAY_US + 1):
        seconds = (min(until_us, (day + 1) * DAY_US) - max(since_us, day * DAY_US)) / 1e6
        db.execute(
            "INSERT INTO usage_days VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8) ON CONFLICT DO UPDATE"
            " SET gpu_held_s = gpu_held_s + ?5, gpu_used_s = gpu_used_s + ?6,"
            " cpu_held_s = cpu_held_s + ?7, cpu_used_s = cpu_used_s + ?8",
            (day, reading.owner, group, reading.kind, *(rate * seconds for rate in rates)),
        )


DOMAIN = Domain(tables=TABLES, commands={RecordReadings: _record})


class Accounting:
    """Reads the tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def sums(
        self,
        by: Sequence[str],
        *,
        days: range = range(2**31),
        owner: str | None = None,
        group: str | None = None,
    ) -> list[Any]:
        """Rows of the keys ``by``, then seconds held and used: of GPUs, then of cores."""
        keys = ", ".join(KEYS[name] for name in by)
        return await self._reader.rows(
            f"SELECT {keys}, sum(gpu_held_s), sum(gpu_used_s), sum(cpu_held_s), sum(cpu_used_s)"  # noqa: S608
            " FROM usage_days WHERE day >= ? AND day < ? AND owner = coalesce(?, owner)"
            f" AND group_name = coalesce(?, group_name) GROUP BY {keys}",
            (days.start, days.stop, owner, group),
        )

    async def model_sums(
        self, by: Sequence[str], *, days: range, owner: str | None, group: str | None
    ) -> list[Any]:
        """Return rows of the keys ``by``, and then requests, input tokens and output tokens."""
        keys = ", ".join(MODEL_KEYS[name] for name in by)
        return await self._reader.rows(
            f"SELECT {keys}, sum(requests), sum(input_tokens), sum(output_tokens)"  # noqa: S608
            " FROM model_usage_days WHERE day >= ? AND day < ? AND owner = coalesce(?, owner)"
            f" AND group_name = coalesce(?, group_name) GROUP BY {keys}",
            (days.start, days.stop, owner, group),
        )

    async def held_gpu_hours(self, since_us: int) -> dict[str, float]:
        """Of each owner, from the beginning of that day on."""
        rows = await self.sums(["user"], days=range(since_us // DAY_US, 2**31))
        return {row[0]: row[1] / 3600 for row in rows}

    async def curves(self, container_ids: Sequence[str]) -> dict[str, str]:
        """The JSON of those of the containers that have a curve."""
        rows = await self._reader.rows(
            "SELECT * FROM job_curves WHERE container_id IN (SELECT value FROM json_each(?))",
            (msgspec.json.encode(container_ids).decode(),),
        )
        return dict(rows)

    async def task_counts(self) -> list[Any]:
        """Rows of owner, state, and how many tasks of open jobs are so."""
        return await self._reader.rows(
            "SELECT owner, each.key, sum(each.value) FROM jobs, json_each(counts) AS each"
            " WHERE ended_at_us = 0 GROUP BY 1, 2"
        )
