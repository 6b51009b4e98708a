"""Reads the jobs of a period page by page, in the order of their numbers, for Slurm's commands."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

import msgspec

from hostd.store.change import Domain
from hostd.store.reading import Reader
from hostd.store.work.job_records import HAS_ENDED, OUTLINE, JobRow, job_of

SORTED_MAX: Final = 20_000
"""Up to so many candidates are found by an index and sorted for each page. Where there are more,
the pages walk through the table in its own order instead."""
_DURATION_DIGITS: Final = "length(ended_at_us - submitted_at_us)"
_SLURM_NAME: Final = "coalesce(json_extract(program, '$.slurm.wishes.name'), name)"
TABLES = f"""
CREATE INDEX jobs_by_duration ON jobs ({_DURATION_DIGITS}, ended_at_us) WHERE ended_at_us != 0;
CREATE INDEX jobs_by_slurm_name ON jobs ({_SLURM_NAME}, ended_at_us) WHERE ended_at_us != 0;
"""
DOMAIN = Domain(tables=TABLES, commands={})

_POWERS_OF_TEN: Final = ", ".join(f"({digits}, {10**digits})" for digits in range(1, 19))
_IN_PERIOD: Final = f"""
SELECT number FROM jobs WHERE ended_at_us = 0 UNION ALL
SELECT number FROM (VALUES {_POWERS_OF_TEN}) CROSS JOIN jobs INDEXED BY jobs_by_duration
WHERE ended_at_us != 0 AND {_DURATION_DIGITS} = column1
AND ended_at_us BETWEEN max(:since_us, 1) AND :until_us + column2
"""  # noqa: S608 - constants
"""A job that was submitted before the period's end, and whose duration has so many digits, has
ended less than that power of ten later. So an old period needs none of the short jobs after it."""
_AMONG: Final = "IN (SELECT value FROM json_each(:{}))"
_BY_COLUMNS: Final = """
SELECT number FROM jobs WHERE ended_at_us = 0 UNION ALL
SELECT number FROM jobs WHERE {columns} AND ended_at_us != 0 AND ended_at_us >= :since_us
"""
_CONDITIONS: Final = {"ids": "+id", "owners": "+owner", "names": f"+{_SLURM_NAME}"}
"""A plus keeps SQLite from choosing an index, since ``_ways_to_candidates`` does that."""
_COLUMNS: Final = OUTLINE.replace("'{}'", "json_remove(program, '$.slurm.wishes.launch', '$.env')")


@dataclass(frozen=True, kw_only=True)
class JobPeriod:
    """The jobs that were open at some time of a period, and match each list that is not empty."""

    since_us: int
    until_us: int
    ids: Collection[str] = ()
    owners: Collection[str] = ()
    names: Collection[str] = ()
    task_states: Collection[str] = ()
    """An ended job matches if one of its tasks has ended in one of these. Open jobs always do."""


def _json(values: Collection[str]) -> str:
    return msgspec.json.encode(list(values)).decode()


class JobPages:
    """Finds the jobs of a period."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def page(self, period: JobPeriod, *, first_number: int, limit: int) -> list[JobRow]:
        """Return the next jobs from a number on, without their scripts and variables."""
        lists = {key: _json(getattr(period, key)) for key in (*_CONDITIONS, "task_states")}
        values = {
            **lists,
            "since_us": period.since_us,
            "until_us": period.until_us,
            "first_number": first_number,
            "limit": limit,
        }
        conditions = [
            "number >= :first_number",
            "(+ended_at_us = 0 OR +ended_at_us >= :since_us) AND submitted_at_us <= :until_us",
            *(
                f"{e} {_AMONG.format(key)}"
                for key, e in _CONDITIONS.items()
                if getattr(period, key)
            ),
        ]
        if period.task_states:
            has_task = f"SELECT 1 FROM json_each(counts) WHERE key {_AMONG.format('task_states')}"  # noqa: S608
            conditions.append(f"(+ended_at_us = 0 OR EXISTS ({has_task}))")
        for candidates in _ways_to_candidates(period):
            count = f"SELECT count(*) FROM ({candidates} LIMIT {SORTED_MAX})"  # noqa: S608
            if (await self._reader.rows(count, values))[0][0] < SORTED_MAX:
                conditions.append(f"number IN ({candidates})")
                break
        where = " AND ".join(conditions)
        sql = f"SELECT {_COLUMNS} FROM jobs WHERE {where} ORDER BY number LIMIT :limit"  # noqa: S608
        return [job_of(row) for row in await self._reader.rows(sql, values)]


def _ways_to_candidates(period: JobPeriod) -> list[str]:
    """Return queries that each find all wanted jobs by an index, the most selective first."""
    ways = []
    if period.ids:
        ways.append(f"SELECT number FROM jobs WHERE id {_AMONG.format('ids')}")  # noqa: S608
    if period.names:
        ways.append(_BY_COLUMNS.format(columns=f"{_SLURM_NAME} {_AMONG.format('names')}"))
    ways.append(_IN_PERIOD)
    if period.owners:
        ways.append(_BY_COLUMNS.format(columns=f"owner {_AMONG.format('owners')} AND {HAS_ENDED}"))
    return ways
