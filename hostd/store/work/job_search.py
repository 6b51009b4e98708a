"""Searches the ended jobs without reading any but those of the answer.

Triggers keep two summaries of the ended jobs: one row for each owner and state, and one for each
name, owner and state. A search filters these *groups*, which gives its exact total. It then reads
only the latest jobs of those groups that have ended last.

A text is compared with each owner and each name once, for which a third summary has one row for
each name. That scan is the only part that grows with the history. An index of trigrams would spare
it only for rare texts of three characters or more, since the total counts every name that matches.

Its indexes leave out the open jobs, whose rows change often. A query uses them only if it has the
term ``ended_at_us != 0``. With ``> 0``, SQLite might take that term for the beginning of its range.
"""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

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
CREATE TABLE ended_job_names (
    name         TEXT NOT NULL PRIMARY KEY,
    jobs         INTEGER NOT NULL,
    last_end_us  INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE INDEX ended_job_names_by_end ON ended_job_names (last_end_us);
CREATE INDEX ended_names_of_owner ON ended_jobs_by_name (owner, state, jobs, last_end_us);
CREATE TRIGGER added_group_is_counted AFTER INSERT ON ended_jobs_by_name BEGIN
    INSERT INTO ended_job_names VALUES (new.name, new.jobs, new.last_end_us)
    ON CONFLICT DO UPDATE SET jobs = jobs + new.jobs,
        last_end_us = max(last_end_us, new.last_end_us);
END;
CREATE TRIGGER changed_group_is_counted AFTER UPDATE ON ended_jobs_by_name BEGIN
    UPDATE ended_job_names SET jobs = jobs + new.jobs - old.jobs,
        last_end_us = (SELECT max(last_end_us) FROM ended_jobs_by_name WHERE name = new.name)
    WHERE name = new.name;
END;
CREATE TRIGGER deleted_group_is_not_counted AFTER DELETE ON ended_jobs_by_name BEGIN
    DELETE FROM ended_job_names WHERE name = old.name AND jobs = old.jobs;
    UPDATE ended_job_names SET jobs = jobs - old.jobs,
        last_end_us = (SELECT max(last_end_us) FROM ended_jobs_by_name WHERE name = old.name)
    WHERE name = old.name;
END;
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
"""  # noqa: S608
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


class _Match(NamedTuple):
    """Some groups of one summary, and the number of jobs that they add to the total."""

    table: str
    where: str
    jobs: int


def _comparison_with(text: str) -> tuple[str, str]:
    """Return the SQL by which a column has the text in any case, and its parameter ``pattern``."""
    if text.isascii():
        return r"LIKE :pattern ESCAPE '\'", "%" + re.sub(r"[%_\\]", r"\\\g<0>", text) + "%"
    # LIKE is faster, but knows the cases of ASCII's letters only.
    pattern = ""
    for each in text:
        cases = "".join(case for case in (each, each.lower(), each.upper()) if len(case) == 1)
        pattern += f"[{cases}]" if each.isalpha() or each in "*?[" else each
    return "GLOB :pattern", f"*{pattern}*"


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
        has_text, pattern = _comparison_with(text)
        values = {**wanted, "text": text.lower(), "pattern": pattern, "limit": limit}
        if text and name is None:
            matches = await self._matches_of_text(exact, has_text, values)
        else:
            table = "ended_jobs_by_owner" if name is None else "ended_jobs_by_name"
            with_text = f"(name {has_text} OR owner {has_text})" if text else "1"
            matches = [await self._match(table, [*exact, with_text], values)]
        if total := sum(each.jobs for each in matches):
            found = {row.id: row for each in matches for row in await self._latest(each, values)}
            latest = sorted(found.values(), key=lambda row: (-row.status.ended_at_us, -row.number))
            return latest[:limit], total
        if not _PIECE_OF_ID.fullmatch(text.lower()):
            return [], 0
        is_beginning = text.lower().startswith("fc-")
        sql = _WITH_PIECE_OF_ID.format(
            piece="id >= :text AND id < :text || '~'" if is_beginning else "instr(id, :text)",
            where=" AND ".join(f"+{each}" for each in exact) or "1",
        )
        rows = await self._reader.rows(sql, values)
        return [job_of(row[:-1]) for row in rows[:limit]], rows[0][-1] if rows else 0

    async def _match(self, table: str, terms: list[str], values: dict[str, Any]) -> _Match:
        where = " AND ".join(terms)
        [(jobs,)] = await self._reader.rows(f"SELECT sum(jobs) FROM {table} WHERE {where}", values)  # noqa: S608
        return _Match(table, where, jobs or 0)

    async def _matches_of_text(
        self, exact: list[str], has_text: str, values: dict[str, Any]
    ) -> list[_Match]:
        """Return the groups whose owner has the text, and those whose name has it."""
        by_owner = await self._match("ended_jobs_by_owner", [*exact, f"owner {has_text}"], values)
        names = f"SELECT name FROM ended_job_names WHERE name {has_text}"  # noqa: S608
        if exact:
            # One person's groups have an index, and are read in place of all names.
            named = f"name IN ({names})" if values["owner"] is None else f"name {has_text}"
            terms = [*exact, named, f"owner NOT {has_text}"]
            return [by_owner, await self._match("ended_jobs_by_name", terms, values)]
        jobs = (await self._match("ended_job_names", [f"name {has_text}"], values)).jobs
        if jobs and by_owner.jobs:
            # Jobs that match in both ways count once. They are looked for on the smaller side.
            owners = f"SELECT owner FROM ended_jobs_by_owner WHERE owner {has_text}"  # noqa: S608
            terms = [f"name IN ({names})", f"owner {has_text}"]
            if by_owner.jobs < jobs:
                terms = [f"owner IN ({owners})", f"name {has_text}"]
            jobs -= (await self._match("ended_jobs_by_name", terms, values)).jobs
        # All jobs of these names match, so the latest ones are among those of the latest names.
        where = f"name IN ({names} ORDER BY last_end_us DESC LIMIT :limit)"
        return [by_owner, _Match("ended_jobs_by_name", where, jobs)]

    async def _latest(self, match: _Match, values: dict[str, Any]) -> list[JobRow]:
        if not match.jobs:
            return []
        table, where, _ = match
        sql = _LATEST.format(
            table=table, where=where, columns=_GROUPS[table], index=_INDEXES[table]
        )
        return [job_of(row) for row in await self._reader.rows(sql, values)]

    async def counts(self) -> list[tuple[str, str, int]]:
        """Return the number of jobs for each owner and state, those of open jobs too."""
        return await self._reader.rows(
            "SELECT owner, state, jobs FROM ended_jobs_by_owner UNION ALL"
            " SELECT owner, state, count(*) FROM jobs WHERE ended_at_us = 0 GROUP BY +owner, +state"
        )
