"""One row for each directory with unsaved files. Each host keeps its own rows up to date."""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

import msgspec

from hostd.model.saves import SaveState
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE unsaved_directories (
    host_id       TEXT NOT NULL,
    key           TEXT NOT NULL,   -- these three as in model.SaveSubject
    subject_id    TEXT NOT NULL,
    container_id  TEXT NOT NULL,
    state         TEXT NOT NULL,   -- JSON of model.SaveState
    PRIMARY KEY (host_id, key)
) STRICT, WITHOUT ROWID;
"""


class ReportSaves(Change, frozen=True, kw_only=True):
    """Replace all rows of a host."""

    host_id: str
    states: tuple[SaveState, ...]


def _report(db: sqlite3.Connection, _index: int, report: ReportSaves) -> None:
    db.execute("DELETE FROM unsaved_directories WHERE host_id = ?", (report.host_id,))
    for state in report.states:
        subject, text = state.subject, msgspec.json.encode(state).decode()
        db.execute(
            "INSERT OR REPLACE INTO unsaved_directories VALUES (?, ?, ?, ?, ?)",
            (report.host_id, subject.key, subject.id, subject.container_id, text),
        )


DOMAIN = Domain(tables=TABLES, commands={ReportSaves: _report})

_SELECT = """
SELECT u.host_id, u.state, coalesce(a.job_id, l.job_id, ''), a.position, a.number
FROM unsaved_directories u
LEFT JOIN job_attempts a ON a.container_id = u.container_id AND a.job_id != a.container_id
LEFT JOIN live_volumes l ON l.volume_id = u.subject_id AND u.container_id = ''
WHERE u.host_id NOT IN (SELECT id FROM hosts WHERE state = 'removed') AND ? IN ('', u.subject_id)
ORDER BY u.host_id, u.key
"""


class Unsaved(NamedTuple):
    """A row, with the job that has written its files."""

    host_id: str
    state: SaveState
    job_id: str
    """The job that has written the files. The id is empty for other kinds of work."""
    position: int | None
    """A shared directory belongs to all tasks, so it has no position and no attempt."""
    attempt: int | None

    def is_of(self, job_id: str, position: int | None) -> bool:
        """Return whether these are files of a job, or of one of its tasks."""
        return self.job_id == job_id and (position is None or self.position in (None, position))


class Saves:
    """Reads the table, which is empty while all is well."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self, subject_id: str = "") -> list[Unsaved]:
        """Return all rows, or those of one job, volume or workspace."""
        rows = await self._reader.rows(_SELECT, (subject_id,))
        return [
            Unsaved(host_id, msgspec.json.decode(state, type=SaveState), job_id, position, attempt)
            for host_id, state, job_id, position, attempt in rows
        ]
