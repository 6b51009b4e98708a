"""Files of calls, durable or not. A row keeps its blob; it expires with results (``calls.py``)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable

from hostd.errors import NotFoundError, ResourceExhaustedError
from hostd.ids import Digest
from hostd.model import ArtifactInfo
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import finish, is_deferred
from hostd.store.reading import Reader

OF_CALL_MAX = 100_000
"""They are listed in one reply, and every voter keeps their rows."""
OWNERS_OF = "owners of "

TABLES = """
CREATE TABLE artifacts (
    call_id     TEXT NOT NULL,     -- fc-…
    path        TEXT NOT NULL,     -- relative, without . and ..
    blob        TEXT NOT NULL,     -- blake3:…
    size_bytes  INTEGER NOT NULL,
    at_us       INTEGER NOT NULL,
    PRIMARY KEY (call_id, path)
) STRICT;
CREATE INDEX artifacts_by_time ON artifacts (at_us) WHERE blob != '';
CREATE INDEX artifact_owners_by_time ON artifacts (at_us) WHERE blob = '';
"""
_OF_CALL = f"FROM artifacts WHERE call_id = ?1 AND NOT {is_deferred('artifacts', '?1')}"


class AddArtifacts(Change, frozen=True, kw_only=True):
    """Files of a call; they replace those of the same path. Rejected when the call has too many."""

    call_id: str
    files: tuple[tuple[str, Digest, int], ...]
    """Path, blob and size."""


def record_owners(call_id: str, owners: Iterable[str], at_us: int) -> AddArtifacts:
    """Return the command that records who may read a call's files after its history is gone.

    Each owner is a row without a blob, under a key that is no call's id. So the record needs no
    newer schema, and expires together with the files of the same time.
    """
    rows = tuple((name, Digest(""), 0) for name in owners)
    return AddArtifacts(at_us=at_us, call_id=OWNERS_OF + call_id, files=rows)


def _add(db: sqlite3.Connection, _index: int, command: AddArtifacts) -> object:
    found = db.execute(f"SELECT count(*) {_OF_CALL}", (command.call_id,))
    if found.fetchone()[0] + len(command.files) > OF_CALL_MAX:
        text = f"call {command.call_id} would have more than {OF_CALL_MAX:,} artifacts"
        raise Reject(ResourceExhaustedError(text, hint="so many belong in a Volume"))
    finish(db, command.call_id)
    db.executemany(
        "INSERT OR REPLACE INTO artifacts VALUES (?, ?, ?, ?, ?)",
        [(command.call_id, *file, command.at_us) for file in command.files],
    )
    return None


DOMAIN = Domain(tables=TABLES, commands={AddArtifacts: _add})


class Artifacts:
    """What the state knows about files of calls."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of_call(self, call_id: str) -> list[ArtifactInfo]:
        """All of one call, by path."""
        sql = f"SELECT path, size_bytes, at_us {_OF_CALL} ORDER BY path"
        return [
            ArtifactInfo(path=row[0], size_bytes=row[1], created_at_us=row[2])
            for row in await self._reader.rows(sql, (call_id,))
        ]

    async def owners(self, call_id: str) -> dict[str, int]:
        """Return the recorded owners of a call's files, each with the time of the record."""
        rows = await self.of_call(OWNERS_OF + call_id)
        return {each.path: each.created_at_us for each in rows}

    async def has_call(self, call_id: str) -> bool:
        """Whether a call has any."""
        sql = f"SELECT 1 {_OF_CALL} LIMIT 1"
        return bool(await self._reader.rows(sql, (call_id,)))

    async def blob(self, call_id: str, path: str) -> Digest:
        """The content of one; NotFoundError."""
        sql = f"SELECT blob {_OF_CALL} AND path = ?"
        if not (rows := await self._reader.rows(sql, (call_id, path))):
            raise NotFoundError(
                f"call {call_id} has no artifact {path[:200]!r}",
                hint="hostctl calls artifacts lists them",
            )
        return Digest(rows[0][0])
