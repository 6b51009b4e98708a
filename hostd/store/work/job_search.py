"""Searches the ended jobs at a cost that follows the answer, however long the lab's history is.

Triggers keep two summaries of the ended jobs: one row for each owner and state, and one for each
name, owner and state. A search filters these *groups*, which gives its exact total. It then reads
only the latest jobs of those groups that have ended last.

Its indexes leave out the open jobs, whose rows change often. A query uses them only if it has the
term ``ended_at_us != 0``. With ``> 0``, SQLite might take that term for the beginning of its range.
"""

from __future__ import annotations

import re
from typing import Final

from hostd.store.change import Domain
from hostd.store.reading import Reader
from hostd.store.work.job_records import JobRow, job_of

_GROUPS: Final = {"ended_jobs_by_owner": "owner, state", "ended_jobs_by_name": "name, owner, state"}
_INDEXES: Final = {
    "ended_jobs_by_owner": "jobs_by_owner_and_state",
    "ended_jobs_by_name": "jobs_by_name_owner_and_state",
}
_PIECE_OF_ID: Final = re.compile(r"(fc-[0-9a-z]{4}|[0-9a-hjkmnp-tv-z]{6})[0-9a-z]*")


def _of(row: str, columns: str) -> str:
    return ", ".join(f"{row}.{column}" for column in columns.split(", "))


def _counting(table: str, columns: str) -> str:
    return f"""
    INSERT INTO {table} SELECT {_of("new", columns)}, 1, new.ended_at_us WHERE new.ended_at_us > 0
    ON CONFLICT DO UPDATE SET jobs = jobs + 1, last_end_us = max(last_end_us, new.ended_at_us);"""


def _uncounting(table: str, columns: str) -> str:
    in_group = f"({columns}) = ({_of('old', columns)})"
    return f"""
    DELETE FROM {table} WHERE {in_group} AND old.ended_at_us > 0 AND jobs = 1;
    UPDATE {table} SET jobs = jobs - 1,
        last_end_us = (SELECT max(ended_at_us) FROM jobs WHERE ended_at_us != 0 AND {in_group})
    WHERE {in_group} AND old.ended_at_us > 0;"""  # noqa: S608


_COUNTING: Final = "".join(_counting(*each) for each in _GROUPS.items())
_UNCOUNTING: Final = "".join(_uncounting(*each) for each in _GROUPS.items())
TABLES = f"""
CREATE TABLE ended_jobs_by_owner (
    owner        TEXT NOT NULL,
    state        TEXT NOT NULL,
    jobs         INTEGER NOT NULL,
    last_end_us  INTEGER NOT NULL,
    PRIMARY KEY (owner, state)
) STRICT, WITHOUT ROWID;
CREATE TABLE ended_jobs_by_name (
    name         TEXT NOT NULL,
    owner        TEXT NOT NULL,
    state        TEXT NOT NULL,
    jobs         INTEGER NOT NULL,
    last_end_us  INTEGER NOT NULL,
    PRIMARY KEY (name, owner, state)
) STRICT, WITHOUT ROWID;
CREATE INDEX jobs_by_owner_and_state ON jobs (owner, state, ended_at_us) WHERE ended_at_us != 0;
CREATE INDEX jobs_by_name_owner_and_state ON jobs (name, owner, state, ended_at_us)
    WHERE ended_at_us != 0;
CREATE TRIGGER added_job_is_counted AFTER INSERT ON jobs BEGIN {_COUNTING}
END;
CREATE TRIGGER changed_job_is_counted AFTER UPDATE OF name, owner, state, ended_at_us ON jobs
WHEN old.ended_at_us > 0 OR new.ended_at_us > 0 BEGIN {_UNCOUNTING} {_COUNTING}
END;
CREATE TRIGGER deleted_job_is_not_counted AFTER DELETE ON jobs BEGIN {_UNCOUNTING}
END;
"""
DOMAIN = Domain(tables=TABLES, commands={})

_LATEST: Final = """
WITH latest AS MATERIALIZED (
    SELECT * FROM {table} WHERE {where} ORDER BY last_end_us DESC LIMIT :limit
), chosen AS (
    SELECT number FROM latest CROSS JOIN jobs INDEXED BY {index} USING ({columns})
    WHERE ended_at_us != 0
    AND ended_at_us >= (SELECT iif(count(*) = :limit, min(last_end_us), 1) FROM latest)
    ORDER BY ended_at_us DESC, number DESC LIMIT :limit
)
SELECT * FROM jobs WHERE number IN chosen ORDER BY ended_at_us DESC, number DESC
"""
"""If there are as many groups as jobs are wanted, no wanted job is older than their last ends.
SQLite leaves a group at its first job that is too old for the list so far."""
_WITH_PIECE_OF_ID: Final = """
SELECT *, count(*) OVER () FROM jobs WHERE number IN (SELECT number FROM jobs WHERE {piece})
AND +ended_at_us > 0 AND {where} ORDER BY +ended_at_us DESC LIMIT max(:limit, 1)
"""


class JobSearch:
    """Lists and counts the ended jobs."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def ended(
        self, *, owner: str | None, name: str | None, text: str, state: str, limit: int
    ) -> tuple[list[JobRow], int]:
        """Return the matching jobs that have ended last, and how many match in all.

        Args:
            text: a part of the name or the owner, in any case. If no job has it there, it may be
                the beginning of an id, or at least six of its characters.
        """
        wanted = {"owner": owner, "name": name, "state": state or None}
        exact = [f"{key} = :{key}" for key, value in wanted.items() if value is not None]
        values = {**wanted, "text": text.lower(), "limit": limit}
        table = "ended_jobs_by_name" if text or name is not None else "ended_jobs_by_owner"
        with_text = ["instr(lower(name || ' ' || owner), :text)"] if text else []
        where = " AND ".join([*exact, *with_text]) or "1"
        [(total,)] = await self._reader.rows(f"SELECT sum(jobs) FROM {table} WHERE {where}", values)  # noqa: S608
        if total:
            sql = _LATEST.format(
                table=table, where=where, columns=_GROUPS[table], index=_INDEXES[table]
            )
            return [job_of(row) for row in await self._reader.rows(sql, values)], total
        if not _PIECE_OF_ID.fullmatch(text.lower()):
            return [], 0
        is_beginning = text.lower().startswith("fc-")
        sql = _WITH_PIECE_OF_ID.format(
            piece="id >= :text AND id < :text || '~'" if is_beginning else "instr(id, :text)",
            where=" AND ".join(f"+{each}" for each in exact) or "1",
        )
        rows = await self._reader.rows(sql, values)
        return [job_of(row[:-1]) for row in rows[:limit]], rows[0][-1] if rows else 0

    async def counts(self) -> list[tuple[str, str, int]]:
        """Return the number of jobs for each owner and state, those of open jobs too."""
        return await self._reader.rows(
            "SELECT owner, state, jobs FROM ended_jobs_by_owner UNION ALL"
            " SELECT owner, state, count(*) FROM jobs WHERE ended_at_us = 0 GROUP BY +owner, +state"
        )
