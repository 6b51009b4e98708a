"""What the hosts have noticed about the ranks of a gang, for the job's status."""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Collection
from typing import Literal, NamedTuple

from hostd.ids import ContainerId
from hostd.store.change import Change, Domain
from hostd.store.files.attempt_files import SAME_ATTEMPT
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE rank_findings (
    container_id  TEXT NOT NULL,
    finding       TEXT NOT NULL,   -- Finding
    PRIMARY KEY (container_id, finding)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER findings_go_with_attempt AFTER DELETE ON job_attempts BEGIN
    DELETE FROM rank_findings WHERE container_id = old.container_id;
END;
"""
Finding = Literal[
    "left_behind", "renamed_shards", "deleted_shards", "renamed_temporary", "alone", "own_commit"
]
"""left_behind: the rank has files in a directory that another rank has renamed or deleted.
renamed_shards, deleted_shards: those files are a part of a checkpoint, so the job fails.
renamed_temporary: they lie in a temporary directory and may be such a part, so it cannot succeed.
alone: the rank counts steps, and exchanges nothing with the others.
own_commit: the rank has committed a volume by itself, and no common commit has followed yet."""


class ReportRankFinding(Change, frozen=True, kw_only=True):
    """Record or withdraw a finding. The proposer learns how many ranks of its attempt have it."""

    container_id: ContainerId
    finding: Finding
    is_withdrawn: bool = False


def _report(db: sqlite3.Connection, _index: int, command: ReportRankFinding) -> int:
    key = command.container_id, command.finding
    if command.is_withdrawn:
        db.execute("DELETE FROM rank_findings WHERE container_id = ? AND finding = ?", key)
    else:
        db.execute(
            "INSERT OR IGNORE INTO rank_findings"
            " SELECT container_id, ?2 FROM job_attempts WHERE container_id = ?1",
            key,
        )
    count = db.execute(
        f"SELECT count(*) FROM job_attempts a JOIN job_attempts peer ON {SAME_ATTEMPT}"  # noqa: S608
        " JOIN rank_findings f ON f.container_id = peer.container_id"
        " WHERE a.container_id = ? AND finding = ?",
        key,
    )
    return int(count.fetchone()[0])


DOMAIN = Domain(tables=TABLES, commands={ReportRankFinding: _report})


class RankFinding(NamedTuple):
    """So many ranks of one attempt have a finding."""

    job_id: str
    position: int
    finding: Finding
    ranks: int


class RankFindings:
    """Reads the table."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of_attempt(self, container_id: ContainerId) -> set[Finding]:
        """Return the findings of all ranks of the attempt to which a container belongs."""
        rows = await self._reader.rows(
            f"SELECT finding FROM job_attempts a JOIN job_attempts peer ON {SAME_ATTEMPT}"  # noqa: S608
            " JOIN rank_findings f ON f.container_id = peer.container_id WHERE a.container_id = ?",
            (container_id,),
        )
        return {row[0] for row in rows}

    async def of(self, job_ids: Collection[str]) -> list[RankFinding]:
        """Return the findings of these jobs, except those from before a change and a new start."""
        rows = await self._reader.rows(
            "SELECT job_id, position, finding, count(*) FROM job_attempts a"
            " JOIN rank_findings USING (container_id)"
            " WHERE job_id IN (SELECT value FROM json_each(?)) AND NOT EXISTS ("
            " SELECT 1 FROM job_revisions r JOIN job_attempts later USING (job_id)"
            " WHERE r.job_id = a.job_id AND later.position = a.position"
            " AND r.until_us BETWEEN a.started_at_us AND later.started_at_us)"
            " GROUP BY job_id, position, number, finding",
            (json.dumps(list(job_ids)),),
        )
        return [RankFinding(*row) for row in rows]
