"""Telemetry of this host: past calls, containers, apps, builds and changes, in a file of its own.

It is never replicated and may be lost: records wait in memory for a moment, go to the disk in
batches from one thread with ``synchronous=NORMAL``, and are dropped (and counted) when the disk
refuses them. Recording costs the event loop one append. Retention is bounded by rows and by age.
The events of sandboxes and the requests to web endpoints and models come by the thousand, so each
has its own budget of rows, and displaces neither the audit log nor other calls.
"""

from __future__ import annotations

import asyncio
import errno
import re
import sqlite3
import threading
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import chain, groupby, islice
from pathlib import Path
from typing import Any
from urllib.parse import quote

import msgspec

from hostd.clock import Clock, SystemClock, retention_time_us
from hostd.errors import ConflictError, PermissionDeniedError, VersionMismatchError
from hostd.log import get_logger
from hostd.model import AppInfo, CallInfo, ContainerInfo, EventInfo
from hostd.model.builds import BuildInfo

log = get_logger(__name__)

HISTORY_VERSION = 3
CALLS_MAX = 200_000
"""About 200 MB with typical phases; a month of a busy host."""
REQUESTS_MAX = 100_000
"""Calls of web endpoints and served models, which do not count towards ``CALLS_MAX``."""
CONTAINERS_MAX = 50_000
EVENTS_MAX = 100_000
SANDBOX_EVENTS_MAX = 100_000
"""They do not count towards ``EVENTS_MAX``."""
APPS_MAX = BUILDS_MAX = 10_000
AGE_MAX_US = 30 * 86_400 * 1_000_000
BUFFER_MAX = 20_000
"""Records waiting for the disk; beyond it the oldest are dropped, those of busy work first."""
BATCH_MAX = 2_000
ROWS_AT_ONCE = 50
GATHER_S = 0.2
"""How long the first record of a batch waits for others: a busy host writes 5 times a second."""
PRUNE_EVERY = 2_000
"""Records between two looks at the limits."""
READ_TIMEOUT_S = 5.0

_STATE = "json_extract(CAST(record AS TEXT), '$.state')"
_IS_REQUEST = "(json_extract(CAST(record AS TEXT), '$.is_request') IS 1)"
_TABLES = f"""
CREATE TABLE calls (
    id             TEXT PRIMARY KEY,  -- fc-…
    at_us          INTEGER NOT NULL,  -- when it was created
    app_id         TEXT NOT NULL,     -- ap-…
    record         BLOB NOT NULL,     -- JSON of model.CallInfo, as it was when the call ended
    parent         TEXT               -- the call whose code waited for it; NULL: none
) STRICT;
CREATE INDEX calls_by_time ON calls (at_us);
CREATE INDEX calls_by_app ON calls (app_id, at_us);
CREATE INDEX calls_by_parent ON calls (parent) WHERE parent IS NOT NULL;
CREATE INDEX calls_by_state ON calls ({_STATE}, at_us);
CREATE INDEX calls_by_app_and_state ON calls (app_id, {_STATE}, at_us);
CREATE INDEX calls_by_budget ON calls ({_IS_REQUEST}, at_us);
CREATE TABLE containers (
    id             TEXT PRIMARY KEY,  -- ct-…
    at_us          INTEGER NOT NULL,  -- when it was started
    app_id         TEXT NOT NULL,     -- ap-…
    record         BLOB NOT NULL      -- JSON of model.ContainerInfo, as it was when it ended
) STRICT;
CREATE INDEX containers_by_time ON containers (at_us);
CREATE INDEX containers_by_app ON containers (app_id, at_us);
CREATE TABLE events (
    id             TEXT PRIMARY KEY,  -- ev-…
    at_us          INTEGER NOT NULL,  -- when it was asked for
    app_id         TEXT NOT NULL,     -- "sandbox" for an event of a sandbox, otherwise empty
    record         BLOB NOT NULL      -- JSON of model.EventInfo
) STRICT;
CREATE INDEX events_by_time ON events (at_us);
CREATE INDEX events_by_budget ON events (app_id, at_us);
CREATE TABLE apps (
    id             TEXT PRIMARY KEY,  -- ap-…
    at_us          INTEGER NOT NULL,  -- when it was created
    record         BLOB NOT NULL      -- JSON of model.AppInfo
) STRICT;
CREATE INDEX apps_by_time ON apps (at_us);
CREATE TABLE builds (
    id             TEXT PRIMARY KEY,
    at_us          INTEGER NOT NULL,  -- when it was created
    record         BLOB NOT NULL      -- JSON of model.builds.BuildInfo
) STRICT;
CREATE INDEX builds_by_time ON builds (at_us);
PRAGMA user_version = {HISTORY_VERSION};
"""
"""Makes a new file. Any change needs a step in ``hostd/migrations/``."""
_PUT = {
    AppInfo: "INSERT OR REPLACE INTO apps VALUES (?, ?, ?)",
    BuildInfo: "INSERT OR REPLACE INTO builds VALUES (?, ?, ?)",
    CallInfo: "INSERT OR REPLACE INTO calls VALUES (?, ?, ?, ?, ?)",
    ContainerInfo: (
        "INSERT OR REPLACE INTO containers (id, at_us, app_id, record) VALUES (?, ?, ?, ?)"
    ),
    EventInfo: "INSERT OR REPLACE INTO events (id, at_us, app_id, record) VALUES (?, ?, ?, ?)",
}
_BY_ID = {
    AppInfo: "SELECT record FROM apps WHERE id >= ? AND id < ? ORDER BY id LIMIT 2",
    BuildInfo: "SELECT record FROM builds WHERE id >= ? AND id < ? ORDER BY id LIMIT 2",
    CallInfo: "SELECT record FROM calls WHERE id >= ? AND id < ? ORDER BY id LIMIT 2",
    ContainerInfo: "SELECT record FROM containers WHERE id >= ? AND id < ? ORDER BY id LIMIT 2",
}
_LATEST = {
    AppInfo: "SELECT record FROM apps ORDER BY at_us DESC, id DESC LIMIT ?",
    BuildInfo: "SELECT record FROM builds ORDER BY at_us DESC, id DESC LIMIT ?",
    CallInfo: "SELECT record FROM calls ORDER BY at_us DESC, id DESC LIMIT ?",
    ContainerInfo: "SELECT record FROM containers ORDER BY at_us DESC, id DESC LIMIT ?",
}
_SANDBOX = "sandbox"
_SANDBOX_REQUEST = re.compile(r"\w+ /api/v1/(?:memory-snapshots/[^/]+/)?sandboxes(?:/|$)")
_OBJECT_PATHS = (
    *("objects", "volumes/", "deleted-volumes/", "dicts/", "queues/", "secrets"),
    *("sharing/vo-", "sharing/di-", "sharing/qu-", "sharing/se-"),
)
_IS_ABOUT_OBJECT = " OR ".join(
    f"instr(json_extract(event, '$.request'), ' /api/v1/{path}')" for path in _OBJECT_PATHS
)
"""Whether an event concerns a volume, dict, queue or secret. Its request says so, also in the
events that earlier releases have stored."""
_EVENT_CONDITIONS = {
    "budget": "app_id = :budget",
    "since_us": "at_us >= :since_us",
    "until_us": "at_us < :until_us",
    "by": "instr(json_extract(event, '$.actor') || ' (', :by || ' (') = 1",
    "about": """(
        instr(
            replace('/' || json_extract(event, '$.target') || '/', ' ', '/'), '/' || :about || '/'
        )
        OR :about IN (
            json_extract(event, '$.target'), json_extract(event, '$.owner'),
            json_extract(event, '$.credential'), json_extract(event, '$.issuer')
        ) OR :about IN (SELECT value FROM json_each(event, '$.about'))
    )""",
    "text": """instr(lower(
        coalesce(
            iif(
                :reader IS NULL
                OR (json_extract(event, '$.user') = :reader AND at_us >= :reader_us),
                nullif(json_extract(event, '$.private_text'), ''), NULL
            ),
            nullif(json_extract(event, '$.text'), ''), json_extract(event, '$.action')
        ) || ' ' || json_extract(event, '$.target') || ' ' || json_extract(event, '$.actor')
        || ' ' || json_extract(event, '$.outcome')
    ), lower(:text))""",
    "readable_objects": f"""(
        NOT ({_IS_ABOUT_OBJECT})
        OR (
            :reader IN (json_extract(event, '$.user'), json_extract(event, '$.owner'))
            AND at_us >= :reader_us
        )
        OR EXISTS (
            SELECT 1 FROM json_each(event, '$.about')
            WHERE value IN (SELECT value FROM json_each(:readable_objects))
        )
        OR substr(
            json_extract(event, '$.target'), 1,
            instr(json_extract(event, '$.target') || '/', '/') - 1
        ) IN (SELECT value FROM json_each(:readable_objects))
    )""",  # noqa: S608 - constants
}
"""The condition for each field of a search. Text is searched for only in what its reader sees."""
_EVENTS = """
SELECT record FROM (SELECT *, CAST(record AS TEXT) AS event FROM events)
WHERE {conditions} ORDER BY at_us DESC, id DESC LIMIT :limit
"""
_EVENTS_AFTER = """
SELECT rowid, record FROM events
WHERE rowid > iif(?1 > (SELECT max(rowid) FROM events), 0, ?1) AND +app_id = ''
ORDER BY rowid LIMIT ?2
"""
"""A position beyond the end is one in an earlier file. The plus keeps SQLite on the rowid."""
_CALLS_PAGE = """
SELECT record FROM calls
WHERE (at_us, id) < (?1, ?2) AND {of_app} AND {of_state}
    AND (?5 = '' OR instr(lower(json_extract(CAST(record AS TEXT), '$.function')), lower(?5)))
ORDER BY at_us DESC, id DESC LIMIT ?6
"""
_LATEST_OF_APP = {
    CallInfo: "SELECT record FROM calls WHERE app_id = ? ORDER BY at_us DESC, id DESC LIMIT ?",
    ContainerInfo: (
        "SELECT record FROM containers WHERE app_id = ? ORDER BY at_us DESC, id DESC LIMIT ?"
    ),
}
Past = AppInfo | BuildInfo | CallInfo | ContainerInfo | EventInfo
_Parameters = tuple[object, ...] | Mapping[str, object]
_BUDGETS = (
    ("apps WHERE 1", APPS_MAX),
    ("builds WHERE 1", BUILDS_MAX),
    (f"calls WHERE {_IS_REQUEST} = 0", CALLS_MAX),
    (f"calls WHERE {_IS_REQUEST} = 1", REQUESTS_MAX),
    ("containers WHERE 1", CONTAINERS_MAX),
    ("events WHERE app_id = ''", EVENTS_MAX),
    (f"events WHERE app_id = '{_SANDBOX}'", SANDBOX_EVENTS_MAX),
)
_PRUNE = tuple(
    (f"DELETE FROM {rows} AND at_us < ?", f"SELECT at_us FROM {rows}", most)  # noqa: S608
    for rows, most in _BUDGETS
)


@dataclass(frozen=True, slots=True, kw_only=True)
class EventSearch:
    """Which events somebody looks for. Each field that is not None narrows the search."""

    by: str | None = None
    """The actor's name."""
    about: str | None = None
    """The name or id of a person or thing concerned."""
    text: str | None = None
    since_us: int | None = None
    until_us: int | None = None
    reader: str | None = None
    """The user who searches, if they may read only their own private texts."""
    reader_us: int = 0
    """When that user was added. Older events are those of an earlier user with the same name."""
    readable_objects: str | None = None
    """A JSON list with the ids of the volumes, dicts, queues and secrets that the reader may read.
    Events about any other one are found only by their actor and by its owner."""

    def reads_private(self, event: EventInfo) -> bool:
        """Return whether the reader may see what is private in an event."""
        return self.reader is None or (event.user == self.reader and event.at_us >= self.reader_us)


@dataclass(frozen=True, slots=True, kw_only=True)
class HistoryStatistics:
    """What became of the records since the file was opened."""

    written: int
    lost: int
    waiting: int


class History:
    """Past calls and containers. ``record_*`` do not block; reads are awaited."""

    def __init__(self, path: Path, *, clock: Clock | None = None) -> None:
        self._path = path
        self._clock: Clock = clock or SystemClock()
        self._written = self._lost = 0
        self._opened_us = self._clock.wall_us()
        self._since_prune = PRUNE_EVERY
        # Guards the fields below. Held for list operations only, never during I/O.
        self._wake = threading.Condition()
        self._waiting: deque[Past] = deque()
        self._urgent = False
        self._recorded = 0
        self._closing = False
        path.parent.mkdir(parents=True, exist_ok=True)
        self._db = self._open()
        self._thread = threading.Thread(
            target=self._write_forever, name="history-writer", daemon=True
        )
        self._thread.start()

    def _open(self) -> sqlite3.Connection:
        try:
            return _connect(self._path)
        except sqlite3.DatabaseError as error:
            if error.sqlite_errorname in ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE"):
                raise OSError(errno.ENOSPC, str(error), str(self._path)) from error
            # Telemetry must not keep a host from starting: a damaged file is put aside.
            log.warning("history is put aside and begun anew", error=str(error))
            for suffix in ("", "-wal", "-shm"):
                source = Path(f"{self._path}{suffix}")
                with suppress(FileNotFoundError):
                    source.replace(f"{self._path}.damaged{suffix}")
            return _connect(self._path)

    def close(self) -> None:
        """Write what waits and close the file. Idempotent."""
        with self._wake:
            self._closing = True
            self._wake.notify_all()
        self._thread.join()
        self._db.close()

    def statistics(self) -> HistoryStatistics:
        """Counters since the file was opened."""
        return HistoryStatistics(written=self._written, lost=self._lost, waiting=len(self._waiting))

    # --- recording -----------------------------------------------------------------------------

    def record_call(self, call: CallInfo) -> None:
        """Keep a call that has ended; a later record of the same id replaces the earlier one."""
        self._record(call)

    def record_container(self, container: ContainerInfo) -> None:
        """Keep a container that has ended."""
        self._record(container)

    def record_event(self, event: EventInfo) -> None:
        """Keep a change that somebody asked for."""
        self._record(event)

    def record_app(self, app: AppInfo) -> None:
        """Keep an app, when it begins and when it stops."""
        self._record(app)

    def record_build(self, build: BuildInfo) -> None:
        """Keep a build that has ended."""
        self._record(build)

    def version(self) -> int:
        """Return a number that changes with each written record, and with the daemon's restart."""
        return self._opened_us + self._written

    async def adopt(self, records: Sequence[Past]) -> None:
        """Keep what another host has recorded, unless it is known here."""
        try:
            await asyncio.to_thread(self._adopt, records)
        except sqlite3.OperationalError as error:  # The disk is full, or holds up the writer.
            raise ConflictError(f"the history takes no records at present: {error}") from error

    def _adopt(self, records: Sequence[Past]) -> None:
        db = sqlite3.connect(self._path, isolation_level=None, timeout=READ_TIMEOUT_S)
        try:
            db.execute("BEGIN IMMEDIATE")
            for record in records:
                insert = _PUT[type(record)].replace("OR REPLACE", "OR IGNORE")
                db.execute(insert, _row(record))
            db.execute("COMMIT")
        finally:
            db.close()

    def _record(self, record: Past) -> None:
        with self._wake:
            if self._closing:
                return
            if len(self._waiting) >= BUFFER_MAX:
                self._drop_one()
            self._waiting.append(record)
            self._recorded += 1
            if len(self._waiting) == 1:
                self._wake.notify_all()

    def _drop_one(self) -> None:
        """Drop the oldest waiting record of busy work, or else the oldest of all."""
        oldest = enumerate(islice(self._waiting, BATCH_MAX))
        del self._waiting[next((at for at, each in oldest if _is_busy_work(each)), 0)]
        self._lost += 1

    def _write_forever(self) -> None:
        while batch := self._take():
            is_written = self._try_write(batch)
            with self._wake:
                self._written += len(batch) if is_written else 0
                self._lost += 0 if is_written else len(batch)
                self._wake.notify_all()

    def _try_write(self, batch: list[Past]) -> bool:
        try:
            self._write(batch)
        except sqlite3.Error as error:
            log.warning("history was not written", records=len(batch), error=str(error))
            return False
        return True

    def _take(self) -> list[Past]:
        """Wait for records, gather a batch, take it; empty when the file is being closed."""
        with self._wake:
            # Ends when close() or a record notifies; both come through this lock.
            self._wake.wait_for(lambda: self._waiting or self._closing)
            self._wake.wait_for(
                lambda: self._urgent or self._closing or len(self._waiting) >= BATCH_MAX,
                timeout=GATHER_S,
            )
            count = min(len(self._waiting), BATCH_MAX)
            batch = [self._waiting.popleft() for _ in range(count)]
            self._urgent = False
            return batch

    def _write(self, batch: list[Past]) -> None:
        db = self._db
        db.execute("BEGIN IMMEDIATE")
        try:
            for statement, records in groupby(batch, _statement_for):
                self._put(statement, [_row(record) for record in records])
            self._prune(len(batch))
            db.execute("COMMIT")
        except BaseException:
            if db.in_transaction:
                db.execute("ROLLBACK")
            raise

    def _put(self, statement: str, rows: Sequence[Sequence[object]]) -> None:
        """Many rows in one statement: each takes the interpreter's lock from the event loop."""
        whole = len(rows) - len(rows) % ROWS_AT_ONCE
        many = statement + f", {statement.partition('VALUES ')[2]}" * (ROWS_AT_ONCE - 1)
        for first in range(0, whole, ROWS_AT_ONCE):
            self._db.execute(many, [*chain(*rows[first : first + ROWS_AT_ONCE])])
        self._db.executemany(statement, rows[whole:])

    def _prune(self, added: int) -> None:
        """Delete what is too old or too much."""
        self._since_prune += added
        if self._since_prune < PRUNE_EVERY:
            return
        self._since_prune = 0
        oldest_us = retention_time_us(self._clock.wall_us()) - AGE_MAX_US
        for delete, times, most in _PRUNE:
            beyond = f"{times} ORDER BY at_us DESC LIMIT 1 OFFSET ?"
            row = self._db.execute(beyond, (most - 1,)).fetchone()
            self._db.execute(delete, (max(oldest_us, row[0] if row else 0),))

    # --- reading -------------------------------------------------------------------------------

    async def calls(
        self,
        *,
        limit: int,
        app_id: str | None = None,
        before: tuple[int, str] | None = None,
        state: str = "",
        function: str = "",
    ) -> list[CallInfo]:
        """The latest calls that have ended, newest first.

        Args:
            limit: how many.
            app_id: of this app.
            before: made before the one with this time and id.
            state: ended so.
            function: whose name contains this.
        """
        if before is None and not state and not function:
            return await asyncio.to_thread(self._latest, CallInfo, limit, app_id)
        at_us, call_id = before or (2**62, "")
        parameters = (at_us, call_id, app_id, state, function, limit)
        # An index is used only for a condition that always holds.
        sql = _CALLS_PAGE.format(
            of_app="1" if app_id is None else "app_id = ?3",
            of_state=f"{_STATE} = ?4" if state else "1",
        )
        return await asyncio.to_thread(self._select, CallInfo, sql, parameters)

    async def call(self, ref: str) -> CallInfo | None:
        """The call with this id, or the only one whose id begins so.

        Raises:
            ConflictError: several ids begin so.
        """
        return await asyncio.to_thread(self._one, CallInfo, ref)

    async def nested_calls(self, parents: Sequence[str], *, limit: int) -> list[CallInfo]:
        """Ended calls that the code of these has made."""
        sql = "SELECT record FROM calls WHERE parent IN (SELECT value FROM json_each(?)) LIMIT ?"
        parameters = (msgspec.json.encode(parents).decode(), limit)
        return await asyncio.to_thread(self._select, CallInfo, sql, parameters)

    async def containers(self, *, limit: int, app_id: str | None = None) -> list[ContainerInfo]:
        """The latest containers that have ended, newest first."""
        return await asyncio.to_thread(self._latest, ContainerInfo, limit, app_id)

    async def container(self, ref: str) -> ContainerInfo | None:
        """The container with this id, or the only one whose id begins so.

        Raises:
            ConflictError: several ids begin so.
        """
        return await asyncio.to_thread(self._one, ContainerInfo, ref)

    async def events(
        self, *, limit: int, of_sandboxes: bool | None = None, search: EventSearch | None = None
    ) -> list[EventInfo]:
        """The latest changes, newest first: those of sandboxes, all others, or for None both."""
        budget = {None: None, True: _SANDBOX, False: ""}[of_sandboxes]
        parameters = {**asdict(search or EventSearch()), "budget": budget, "limit": limit}
        conditions = [sql for key, sql in _EVENT_CONDITIONS.items() if parameters[key] is not None]
        sql = _EVENTS.format(conditions=" AND ".join(conditions) or "1")
        return await asyncio.to_thread(self._select, EventInfo, sql, parameters)

    async def events_after(self, position: int, *, limit: int) -> tuple[list[EventInfo], int]:
        """Return the audit log in the order of arrival, and the position from which it goes on.

        The events of sandboxes are left out. Position 0 is the beginning.
        """
        rows = await asyncio.to_thread(self._rows, _EVENTS_AFTER, (position, limit))
        events = [msgspec.json.decode(record, type=EventInfo) for _, record in rows]
        return events, rows[-1][0] if rows else position

    async def apps(self, *, limit: int) -> list[AppInfo]:
        """The latest apps, newest first."""
        return await asyncio.to_thread(self._latest, AppInfo, limit, None)

    async def app(self, ref: str) -> AppInfo | None:
        """The app with this id, or the only one whose id begins so; ConflictError."""
        return await asyncio.to_thread(self._one, AppInfo, ref)

    async def builds(self, *, limit: int) -> list[BuildInfo]:
        """The latest builds that have ended, newest first."""
        return await asyncio.to_thread(self._latest, BuildInfo, limit, None)

    async def build(self, ref: str) -> BuildInfo | None:
        """The build with this id, or the only one whose id begins so; ConflictError."""
        return await asyncio.to_thread(self._one, BuildInfo, ref)

    def _latest[R: (AppInfo, BuildInfo, CallInfo, ContainerInfo)](
        self, kind: type[R], limit: int, app_id: str | None
    ) -> list[R]:
        if app_id is None:
            return self._select(kind, _LATEST[kind], (limit,))
        return self._select(kind, _LATEST_OF_APP[kind], (app_id, limit))

    def _one[R: (AppInfo, BuildInfo, CallInfo, ContainerInfo, EventInfo)](
        self, kind: type[R], ref: str
    ) -> R | None:
        found = self._select(kind, _BY_ID[kind], (ref, ref + "{"))
        if not found or found[0].id == ref or len(found) == 1:
            return found[0] if found else None
        raise ConflictError(f"{ref} begins several ids: {found[0].id}, {found[1].id}, …")

    def _select[R: (AppInfo, BuildInfo, CallInfo, ContainerInfo, EventInfo)](
        self, kind: type[R], sql: str, parameters: _Parameters
    ) -> list[R]:
        return [msgspec.json.decode(row[0], type=kind) for row in self._rows(sql, parameters)]

    def _rows(self, sql: str, parameters: _Parameters) -> list[Any]:
        """Rows of a query, after everything that was recorded before it is on the disk."""
        self._flush()
        reader = sqlite3.connect(f"file:{quote(str(self._path))}?mode=ro", uri=True)
        try:
            return reader.execute(sql, parameters).fetchall()
        finally:
            reader.close()

    def _flush(self) -> None:
        with self._wake:
            until = self._recorded
            if self._written + self._lost >= until:
                return
            self._urgent = True
            self._wake.notify_all()
            self._wake.wait_for(lambda: self._written + self._lost >= until, timeout=READ_TIMEOUT_S)


def _connect(path: Path) -> sqlite3.Connection:
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        db.execute("PRAGMA busy_timeout = 5000")
        db.execute("PRAGMA journal_mode = WAL")
        db.execute("PRAGMA synchronous = NORMAL")
        version = int(db.execute("PRAGMA user_version").fetchone()[0])
        if version > HISTORY_VERSION:
            raise VersionMismatchError(
                f"{path.name} has version {version}, this hostd knows up to {HISTORY_VERSION}",
                hint=f"install the newer hostd again, or move {path} away",
            )
        if version == 0:
            db.executescript(f"BEGIN IMMEDIATE; {_TABLES} COMMIT;")
    except BaseException:
        db.close()
        raise
    return db


def _is_of_sandbox(event: EventInfo) -> bool:
    """An attempt on somebody else's sandbox is no busy work, and stays in the audit log."""
    is_denied = event.outcome == PermissionDeniedError.code
    return bool(_SANDBOX_REQUEST.match(event.request)) and not is_denied


def _is_busy_work(record: Past) -> bool:
    """Calls of every kind may come faster than the disk takes them."""
    return isinstance(record, CallInfo) or (
        isinstance(record, EventInfo) and _is_of_sandbox(record)
    )


def _statement_for(record: Past) -> str:
    return _PUT[type(record)]


def _row(record: Past) -> tuple[object, ...]:
    if isinstance(record, AppInfo | BuildInfo):
        return (record.id, record.created_at_us, msgspec.json.encode(record))
    if isinstance(record, EventInfo):
        budget = _SANDBOX if _is_of_sandbox(record) else ""
        return (record.id, record.at_us, budget, msgspec.json.encode(record))
    if isinstance(record, CallInfo):
        parent = record.parent.partition(":")[0] or None
        return (record.id, record.created_at_us, record.app_id, msgspec.json.encode(record), parent)
    return (record.id, record.started_at_us, record.app_id, msgspec.json.encode(record))
