"""Sandboxes, running and ended: what must be known of one after the daemon that ran it is gone."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from hostd.errors import AlreadyExistsError, ConflictError, NotFoundError
from hostd.ids import HostId, ImageId
from hostd.model.sandboxes import SandboxEnd
from hostd.store.access.owners import OWNER, set_owner, share_names
from hostd.store.change import Change, Domain, Reject
from hostd.store.engine.deferred_deletions import expire
from hostd.store.reading import Reader

KEPT_US = 7 * 86_400 * 1_000_000
"""Ended ones are forgotten after a week."""

TABLES = """
CREATE TABLE sandboxes (
    id             TEXT PRIMARY KEY,   -- sb-…
    environment    TEXT NOT NULL,      -- code in containers uses those of its own only
    app            TEXT NOT NULL,      -- an owner's running sandboxes in it have different names
    name           TEXT,               -- chosen by the user; NULL: none
    tags           TEXT NOT NULL,      -- JSON object of texts
    image_id       TEXT NOT NULL,      -- images.id; the image may be deleted by now
    isolation      TEXT NOT NULL,      -- runc or gvisor
    host_id        TEXT NOT NULL,      -- where it runs
    created_at_us  INTEGER NOT NULL,
    ended_at_us    INTEGER,            -- NULL: it runs
    returncode     INTEGER,            -- of its command, 124 or 137; NULL: it runs
    reason         TEXT NOT NULL       -- why it ended; empty: it runs
) STRICT;
CREATE INDEX sandboxes_by_name ON sandboxes (environment, app, name)
    WHERE name IS NOT NULL AND ended_at_us IS NULL;
CREATE INDEX sandboxes_by_end ON sandboxes (ended_at_us);
"""
MAKERS_TABLES = """
CREATE TABLE sandbox_makers (
    sandbox_id  TEXT NOT NULL,      -- sandboxes.id, while it runs
    app_id      TEXT NOT NULL,      -- of an app, or of a job as an app
    position    INTEGER NOT NULL,   -- of the job's task
    PRIMARY KEY (sandbox_id, app_id)
) STRICT;
CREATE TRIGGER makers_go_with_sandbox AFTER UPDATE OF ended_at_us ON sandboxes BEGIN
    DELETE FROM sandbox_makers WHERE sandbox_id = new.id;
END;
"""


class Maker(NamedTuple):
    """A job's task or an app whose sandboxes end when somebody cancels or stops it."""

    app_id: str
    position: int = 0


# --- commands -------------------------------------------------------------------------------------


class RecordSandbox(Change, frozen=True, kw_only=True):
    """A sandbox starts. Rejected when a running one of its owner and app has the name."""

    id: str
    app: str
    name: str | None
    tags: dict[str, str]
    image_id: ImageId
    isolation: str
    host_id: HostId
    environment: str = "main"
    owner: str = ""
    makers: tuple[Maker, ...] = ()


class TagSandbox(Change, frozen=True, kw_only=True):
    """Give it these tags instead of those it has. Rejected when there is no such sandbox."""

    id: str
    tags: dict[str, str]


# --- what they do ---------------------------------------------------------------------------------


def _record(db: sqlite3.Connection, _index: int, command: RecordSandbox) -> object:
    if db.execute("SELECT 1 FROM sandboxes WHERE id = ?", (command.id,)).fetchone() is not None:
        return None
    namesakes = db.execute(
        f"SELECT id, {OWNER} FROM sandboxes "  # noqa: S608
        "WHERE environment = ? AND app = ? AND name = ? AND ended_at_us IS NULL",
        (command.environment, command.app, command.name),
    ).fetchall()
    taken = next((row for row in namesakes if share_names(db, command.owner, row[1])), None)
    if taken is not None:
        text = f"sandbox {command.name} of app {command.app} runs already ({taken[0]})"
        raise Reject(AlreadyExistsError(text))
    expire(db, "old sandboxes", command.at_us - KEPT_US)
    db.execute(
        "INSERT INTO sandboxes"
        " (id, app, name, tags, image_id, isolation, host_id, created_at_us, environment, reason)"
        " VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, '')",
        (
            command.id,
            command.app,
            command.name,
            msgspec.json.encode(command.tags).decode(),
            command.image_id,
            command.isolation,
            command.host_id,
            command.at_us,
            command.environment,
        ),
    )
    set_owner(db, command.id, command.owner)
    if command.makers:
        db.executemany(
            "INSERT OR IGNORE INTO sandbox_makers VALUES (?, ?, ?)",
            [(command.id, *maker) for maker in command.makers],
        )
    return None


def _tag(db: sqlite3.Connection, _index: int, command: TagSandbox) -> object:
    tags = msgspec.json.encode(command.tags).decode()
    found = db.execute("SELECT 1 FROM sandboxes WHERE id = ?", (command.id,)).fetchone()
    if found is None:
        raise Reject(NotFoundError(f"sandbox {command.id} does not exist"))
    db.execute("UPDATE sandboxes SET tags = ? WHERE id = ?", (tags, command.id))
    return None


DOMAIN = Domain(
    tables=TABLES,
    commands={
        RecordSandbox: _record,
        TagSandbox: _tag,
    },
)
MAKERS_DOMAIN = Domain(tables=MAKERS_TABLES, commands={})

# --- queries --------------------------------------------------------------------------------------

LISTED_MAX = 1_000
PREFIX_CHARS_MIN = 4
"""Characters after ``sb-`` that a shortened id must have."""


@dataclass(frozen=True, slots=True, kw_only=True)
class SandboxRow:
    """What the state knows about a sandbox; columns as above."""

    id: str
    app: str
    name: str | None
    tags: dict[str, str]
    image_id: ImageId
    isolation: str
    host_id: HostId
    created_at_us: int
    ended_at_us: int | None
    returncode: int | None
    reason: str
    environment: str
    owner: str
    end: SandboxEnd | None
    """Comes from its attempt. None: it runs, or it has no attempt."""


_END = (
    "(SELECT CASE WHEN outcome = 'timed_out' THEN outcome"
    " WHEN outcome IN ('succeeded', 'failed') AND exit_status IS NOT NULL THEN 'exited'"
    " ELSE 'terminated' END"
    " FROM job_attempts WHERE container_id = sandboxes.id AND job_attempts.ended_at_us > 0)"
)
_COLUMNS = (
    "SELECT id, app, name, tags, image_id, isolation, host_id, created_at_us, ended_at_us,"  # noqa: S608
    f" returncode, reason, environment, {OWNER}, {_END} FROM sandboxes "
)


def _row(row: Any) -> SandboxRow:
    return SandboxRow(
        id=row[0],
        app=row[1],
        name=row[2],
        tags=msgspec.json.decode(row[3], type=dict[str, str]),
        image_id=row[4],
        isolation=row[5],
        host_id=row[6],
        created_at_us=row[7],
        ended_at_us=row[8],
        returncode=row[9],
        reason=row[10],
        environment=row[11],
        owner=row[12],
        end=row[13],
    )


class SandboxRecords:
    """What the state knows about sandboxes."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def find(self, ref: str) -> SandboxRow | None:
        """The sandbox with this id, or the only one whose id begins so.

        Raises:
            ConflictError: several ids begin so.
        """
        if len(ref) < len("sb-") + PREFIX_CHARS_MIN:
            return None
        # The character after "z" bounds the range: ids are lower-case base32.
        where = "WHERE id >= ? AND id < ? LIMIT 2"
        found = await self._reader.rows(_COLUMNS + where, (ref, ref + "{"))
        if len(found) > 1:
            raise ConflictError(f"{ref} begins several sandboxes: {found[0][0]}, {found[1][0]}, …")
        return _row(found[0]) if found else None

    async def named(self, name: str) -> list[SandboxRow]:
        """Return the sandboxes of a name: the running ones, and then the newest."""
        order = f"ORDER BY ended_at_us IS NOT NULL, id DESC LIMIT {LISTED_MAX}"
        rows = await self._reader.rows(f"{_COLUMNS}WHERE name = ? {order}", (name,))
        return [_row(row) for row in rows]

    async def running_in_app(self, environment: str, app: str) -> list[SandboxRow]:
        """Return the running sandboxes that were created under the name of an app."""
        where = "WHERE ended_at_us IS NULL AND environment = ? AND app = ?"
        return [_row(row) for row in await self._reader.rows(_COLUMNS + where, (environment, app))]

    async def made_by(self, app_ids: Collection[str]) -> list[tuple[str, Maker]]:
        """Return the ids of the running sandboxes of these apps and jobs, each with its maker."""
        rows = await self._reader.rows(
            "SELECT * FROM sandbox_makers WHERE app_id IN (SELECT value FROM json_each(?))",
            (msgspec.json.encode(list(app_ids)).decode(),),
        )
        return [(row[0], Maker(row[1], row[2])) for row in rows]

    async def all(self, *, ended: bool) -> list[SandboxRow]:
        """All running ones, or with ``ended`` the latest of the last week; newest first."""
        where = "" if ended else "WHERE ended_at_us IS NULL "
        order = f"ORDER BY created_at_us DESC, id DESC LIMIT {LISTED_MAX if ended else -1}"
        return [_row(row) for row in await self._reader.rows(_COLUMNS + where + order)]
