"""The leader's index from the digest of a file to the jobs that have written it.

It is a file of its own, and is not replicated: jobs write millions of files, and the state and the
content store have all that is needed to make it again. So a damaged one is simply deleted.
"""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from hostd.errors import StorageFullError

TABLES = """
CREATE TABLE IF NOT EXISTS sources (
    id         INTEGER PRIMARY KEY,
    job_id     TEXT NOT NULL,
    position   INTEGER NOT NULL,
    rank       INTEGER NOT NULL,
    volume_id  TEXT NOT NULL,      -- empty: the task's own layer
    version    INTEGER NOT NULL,   -- of the volume; else 0
    image      TEXT NOT NULL,      -- what was read
    UNIQUE (job_id, position, rank, volume_id, version)
) STRICT;
CREATE TABLE IF NOT EXISTS files (
    source      INTEGER NOT NULL,
    path        TEXT NOT NULL,     -- absolute, in the container or the volume
    digest      BLOB NOT NULL,     -- 32 bytes of BLAKE3
    size_bytes  INTEGER NOT NULL,
    owner       TEXT NOT NULL,     -- these three repeat the job and the source, for the indexes
    number      INTEGER NOT NULL,
    in_volume   INTEGER NOT NULL,
    PRIMARY KEY (source, path)
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS doubtful_files (   -- in a live volume; others may have written them
    source  INTEGER NOT NULL,
    path    TEXT NOT NULL,
    PRIMARY KEY (source, path)
) STRICT, WITHOUT ROWID;
CREATE TRIGGER IF NOT EXISTS doubts_go_with_source AFTER DELETE ON sources BEGIN
    DELETE FROM doubtful_files WHERE source = old.id;
END;
CREATE TABLE IF NOT EXISTS progress (         -- all jobs up to this one are indexed
    one          INTEGER PRIMARY KEY CHECK (one = 1),
    ended_at_us  INTEGER NOT NULL,
    number       INTEGER NOT NULL
) STRICT;
CREATE INDEX IF NOT EXISTS files_by_digest ON files (digest, number);
CREATE INDEX IF NOT EXISTS files_by_owner ON files (digest, owner, number);
CREATE INDEX IF NOT EXISTS files_in_volumes ON files (digest, number) WHERE in_volume;
"""
_KEY = "(job_id, position, rank, volume_id, version) = (?, ?, ?, ?, ?)"
_SELECT = (
    "SELECT job_id, position, rank, volume_id, path, digest, size_bytes,"
    " (source, path) IN doubtful_files"
    " FROM files {} JOIN sources ON sources.id = source WHERE {}"
)


class Source(NamedTuple):
    """Something that a task has written: its layer, or a version of a volume."""

    job_id: str
    position: int
    rank: int
    volume_id: str
    version: int
    image: str
    owner: str
    number: int
    """The job's number, which orders jobs by their submission."""


class WrittenFile(NamedTuple):
    """A regular file of a source."""

    job_id: str
    position: int
    rank: int
    volume_id: str
    path: str
    digest: bytes
    size_bytes: int
    is_doubtful: bool = False
    """Another writer of its live volume may have written it."""


Files = Iterable[tuple[str, bytes, int]]
"""The path, digest and size of each file."""


class OriginIndex:
    """The index's file, which is opened at its first use. Queries run in a thread, one by one."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._db: sqlite3.Connection | None = None
        self._lock = threading.Lock()
        self.generation = 0
        """Grows when the file was found damaged, and all must be indexed again."""

    def close(self) -> None:
        """Close the file until its next use. Blocks while a query runs."""
        with self._lock:
            if self._db is not None:
                self._db.close()
            self._db = None

    async def unknown(self, sources: Sequence[Source]) -> list[Source]:
        """Return those that are not indexed, or were indexed with another image."""
        sql = f"SELECT 1 FROM sources WHERE {_KEY} AND image = ?"  # noqa: S608 - a constant
        return await self._run(
            lambda db: [each for each in sources if not db.execute(sql, each[:6]).fetchone()]
        )

    async def put(
        self,
        read: Sequence[tuple[Source, Files]],
        doubtful: Mapping[Source, list[str]] | None = None,
    ) -> None:
        """Store the files of sources, in the place of those that they had.

        Args:
            doubtful: the paths that a source may not have written itself.
        """

        def write(db: sqlite3.Connection) -> None:
            for source, files in read:
                _delete(db, _KEY, source[:5])
                sql = "INSERT INTO sources VALUES (NULL, ?, ?, ?, ?, ?, ?)"
                key = db.execute(sql, source[:6]).lastrowid
                same = source.owner, source.number, bool(source.volume_id)
                db.executemany(
                    "INSERT OR IGNORE INTO files VALUES (?, ?, ?, ?, ?, ?, ?)",
                    ((key, *each, *same) for each in files),
                )
                paths = ((key, path) for path in (doubtful or {}).get(source, ()))
                db.executemany("INSERT OR IGNORE INTO doubtful_files VALUES (?, ?)", paths)

        await self._run(write)

    async def progress(self) -> tuple[int, int]:
        """Return the end and the number of the job up to which all are indexed."""
        sql = "SELECT ended_at_us, number FROM progress"
        return await self._run(lambda db: db.execute(sql).fetchone() or (0, 0))

    async def record_progress(self, cursor: tuple[int, int]) -> None:
        """Keep the answer of ``progress``, so that a restarted daemon goes on from there."""
        sql = "INSERT OR REPLACE INTO progress VALUES (1, ?, ?)"
        await self._run(lambda db: db.execute(sql, cursor))

    async def job_ids(self, after: str, limit: int) -> list[str]:
        """Return the next ids of the jobs that are indexed."""
        sql = "SELECT DISTINCT job_id FROM sources WHERE job_id > ? ORDER BY 1 LIMIT ?"
        return await self._run(lambda db: [row[0] for row in db.execute(sql, (after, limit))])

    async def drop(self, job_ids: Collection[str]) -> None:
        """Forget the files of jobs."""
        ids = msgspec.json.encode(list(job_ids)).decode()
        await self._run(lambda db: _delete(db, "job_id IN (SELECT value FROM json_each(?))", [ids]))

    async def find(self, digest: bytes, *, owner: str | None, limit: int) -> list[WrittenFile]:
        """Return the first files with a content, in the jobs of one owner or of all."""
        if owner is None:
            return await self._files("digest = ? ORDER BY number LIMIT ?", digest, limit)
        where = "digest = ? AND owner = ? ORDER BY number LIMIT ?"
        return await self._files(where, digest, owner, limit, index="files_by_owner")

    async def find_in_volumes(self, digest: bytes, *, limit: int) -> list[WrittenFile]:
        """Return the first files with a content that anybody's job has put into a volume."""
        where = "digest = ? AND in_volume ORDER BY number LIMIT ?"
        return await self._files(where, digest, limit, index="files_in_volumes")

    async def named_like(self, job_id: str, position: int | None, text: str) -> list[WrittenFile]:
        """Return the files of a job or task whose path has a text, earlier versions first."""
        where = "job_id = ?1 AND position = coalesce(?2, position) AND instr(path, ?3)"
        return await self._files(f"{where} ORDER BY version", job_id, position, text)

    async def _files(self, where: str, *values: object, index: str = "") -> list[WrittenFile]:
        sql = _SELECT.format(index and f"INDEXED BY {index}", where)
        return await self._run(lambda db: list(map(WrittenFile._make, db.execute(sql, values))))

    async def _run[T](self, work: Callable[[sqlite3.Connection], T]) -> T:
        """Run a transaction; StorageFullError if the file cannot be used now."""

        def run() -> T:
            with self._lock:
                try:
                    with self._opened() as db:
                        return work(db)
                except sqlite3.DatabaseError as error:
                    if error.sqlite_errorname in ("SQLITE_CORRUPT", "SQLITE_NOTADB"):
                        self._start_anew()
                    raise StorageFullError(
                        f"the leader cannot use {self._path}: {error}",
                        hint="try again; hostctl disk shows whether its disk is full",
                    ) from error

        return await asyncio.to_thread(run)

    def _opened(self) -> sqlite3.Connection:
        if self._db is None:
            self._path.touch(0o600)
            self._db = sqlite3.connect(self._path, check_same_thread=False)
            try:
                self._db.executescript(
                    f"PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; {TABLES}"
                )
            except sqlite3.DatabaseError:
                self._db.close()
                self._db = None
                raise
        return self._db

    def _start_anew(self) -> None:
        if self._db is not None:
            self._db.close()
        self._db = None
        self.generation += 1
        for suffix in ("", "-wal", "-shm"):
            Path(f"{self._path}{suffix}").unlink(missing_ok=True)


def _delete(db: sqlite3.Connection, where: str, values: Sequence[object]) -> None:
    chosen = f"FROM sources WHERE {where}"
    db.execute(f"DELETE FROM files WHERE source IN (SELECT id {chosen})", values)  # noqa: S608
    db.execute(f"DELETE {chosen}", values)
