"""Environments, the apps that outlive their client, their versions and their functions.

An app is *deployed* (has a name that is unique for its owner and environment, and versions) or
*detached* (ran with ``--detach`` or ``hostctl submit``: it lives until its calls are done). Apps
that live only as long as their client are not here. A function keeps its id in all versions of its
app, so that whoever holds one calls the newest.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import msgspec

from hostd.errors import AlreadyExistsError, ConflictError, NotFoundError
from hostd.ids import AppId, FunctionId
from hostd.model import FunctionSpec, SourceFile
from hostd.model.sharing import LAB
from hostd.store.access.grants import copy_grants, grant
from hostd.store.access.owners import OWNER, set_owner, share_names
from hostd.store.change import Change, Domain, Reject
from hostd.store.pipelines.pipeline_jobs import INPUT_PREFIX
from hostd.store.reading import Reader
from hostd.store.schedules import drop_schedules, replace_schedules

ENVIRONMENT_DEFAULT = "main"

TABLES = """
CREATE TABLE environments (
    name           TEXT PRIMARY KEY,
    created_at_us  INTEGER NOT NULL      -- 0: the one that is always there
) STRICT;
INSERT INTO environments VALUES ('main', 0);

CREATE TABLE apps (
    id             TEXT PRIMARY KEY,     -- ap-…
    environment    TEXT NOT NULL,        -- environments.name
    name           TEXT NOT NULL,
    state          TEXT NOT NULL,        -- deployed, detached, stopped
    version        INTEGER NOT NULL,     -- the one that runs, from 1
    created_at_us  INTEGER NOT NULL,
    stopped_at_us  INTEGER NOT NULL,     -- 0: it lives
    reason         TEXT NOT NULL,        -- why it stopped
    tags           TEXT NOT NULL         -- JSON object; no part of a version
) STRICT;
CREATE INDEX apps_deployed ON apps (environment, name) WHERE state = 'deployed';
CREATE INDEX apps_stopped ON apps (stopped_at_us);

CREATE TABLE app_versions (
    app_id         TEXT NOT NULL,        -- apps.id
    version        INTEGER NOT NULL,
    at_us          INTEGER NOT NULL,
    fingerprint    TEXT NOT NULL,        -- of the definition: the same one is not published twice
    tag            TEXT NOT NULL,        -- the user's word for it
    commit_info    TEXT NOT NULL,        -- of the user's repository, as the client describes it
    strategy       TEXT NOT NULL,        -- rolling, recreate
    definition     BLOB NOT NULL,        -- JSON of Definition
    PRIMARY KEY (app_id, version)
) STRICT;

CREATE TABLE functions (
    id             TEXT PRIMARY KEY,     -- fu-…
    app_id         TEXT NOT NULL,        -- apps.id
    name           TEXT NOT NULL,        -- in its app; stays when a version leaves the function out
    UNIQUE (app_id, name)
) STRICT;
"""

VERSIONS_KEPT = 100
"""Of one app: to go back to, and to read what was when."""
STOPPED_KEPT = 1_000
"""Apps that have stopped, for those who ask why."""


class Definition(msgspec.Struct, frozen=True, kw_only=True):
    """The functions of one version. Functions of one package share the list of its files."""

    functions: tuple[FunctionSpec, ...]
    """Their ``source`` is empty here."""
    sources: tuple[tuple[SourceFile, ...], ...]
    source_of: tuple[int, ...]
    """For each function the place of its files in ``sources``."""

    @classmethod
    def of(cls, specs: Sequence[FunctionSpec]) -> Definition:
        """Take the lists of files out of the specs."""
        places: dict[tuple[SourceFile, ...], int] = {}
        source_of = [places.setdefault(tuple(spec.source), len(places)) for spec in specs]
        bare = (msgspec.structs.replace(spec, source=[]) for spec in specs)
        return cls(functions=tuple(bare), sources=tuple(places), source_of=tuple(source_of))

    def specs(self) -> list[FunctionSpec]:
        """The whole specs."""
        return [
            msgspec.structs.replace(spec, source=list(self.sources[place]))
            for spec, place in zip(self.functions, self.source_of, strict=True)
        ]


# --- commands -------------------------------------------------------------------------------------


class CreateEnvironment(Change, frozen=True, kw_only=True):
    """A new name space for apps. Rejected when it exists."""

    name: str


class DeleteEnvironment(Change, frozen=True, kw_only=True):
    """Rejected when it is absent, the default one, or has live apps."""

    name: str


class PublishApp(Change, frozen=True, kw_only=True):
    """A new app, or a new version of the one with this id or name. Answers ``Published``."""

    id: AppId
    """For an app that is new."""
    environment: str
    name: str
    state: Literal["deployed", "detached"] = "deployed"
    definition: Definition
    fingerprint: str
    functions: dict[str, FunctionId]
    """Ids for functions that are new, by name."""
    tag: str = ""
    commit_info: str = ""
    strategy: Literal["rolling", "recreate"] = "rolling"
    owner: str = ""
    """Who publishes; the app is theirs if this is a new version."""
    is_for_lab: bool = False
    """A new app is shared with the lab, as a served model is."""
    shared_as: str = ""
    """A new app gets the grants of this one, which it continues or of which it runs a version."""


class TagApp(Change, frozen=True, kw_only=True):
    """Replace the tags of an app. Nothing when it is not here."""

    id: AppId
    tags: dict[str, str]


class StopApp(Change, frozen=True, kw_only=True):
    """End an app for good; its name becomes free. Nothing when it is not here or has stopped."""

    id: AppId
    reason: str


# --- what they do ---------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Published:
    """What became of a PublishApp."""

    app_id: AppId
    version: int
    is_changed: bool
    """False: this definition runs already, nothing was written."""
    functions: dict[str, FunctionId]
    only_imported: tuple[str, ...] = ()
    untested: tuple[str, ...] = ()
    """The leader adds these two afterwards, for the fields of ``Deployment``."""


def _create_environment(db: sqlite3.Connection, _index: int, command: CreateEnvironment) -> object:
    if _has_environment(db, command.name):
        raise Reject(AlreadyExistsError(f"environment {command.name} exists already"))
    db.execute("INSERT INTO environments VALUES (?, ?)", (command.name, command.at_us))
    return None


def no_environment(name: str) -> NotFoundError:
    """The error that there is no such environment."""
    return NotFoundError(
        f"environment {name} does not exist", hint=f"hostctl environment create {name}"
    )


def _has_environment(db: sqlite3.Connection, name: str) -> bool:
    found = db.execute("SELECT 1 FROM environments WHERE name = ?", (name,)).fetchone()
    return found is not None


def _delete_environment(db: sqlite3.Connection, _index: int, command: DeleteEnvironment) -> object:
    if not _has_environment(db, command.name):
        raise Reject(NotFoundError(f"environment {command.name} does not exist"))
    if command.name == ENVIRONMENT_DEFAULT:
        raise Reject(ConflictError(f"environment {command.name} is the default one: it stays"))
    live = db.execute(
        "SELECT count(*) FROM apps WHERE environment = ? AND state != 'stopped'", (command.name,)
    ).fetchone()[0]
    if live:
        raise Reject(
            ConflictError(
                f"environment {command.name} has {live} apps", hint="stop them: hostctl app stop"
            )
        )
    sql = "SELECT count(*) FROM jobs WHERE ended_at_us = 0 AND environment = ?"
    if jobs := db.execute(sql, (command.name,)).fetchone()[0]:
        text = f"environment {command.name} has {jobs} jobs"
        raise Reject(ConflictError(text, hint="end them: hostctl job cancel"))
    inputs = command.name, f"{INPUT_PREFIX}*"  # Those of ended jobs go with the environment.
    held = db.execute(
        "SELECT kind, name FROM objects WHERE environment = ? AND name NOT GLOB ?"
        " ORDER BY kind, name LIMIT 1",
        inputs,
    ).fetchone()
    if held is not None:
        raise Reject(
            ConflictError(
                f"environment {command.name} has {held[0]} {held[1]}",
                hint=f"hostctl {held[0]} delete {held[1]} --env {command.name}",
            )
        )
    db.execute("DELETE FROM objects WHERE environment = ? AND name GLOB ?", inputs)
    db.execute("DELETE FROM environments WHERE name = ?", (command.name,))
    return None


def _publish_app(db: sqlite3.Connection, _index: int, command: PublishApp) -> Published:
    if not _has_environment(db, command.environment):
        raise Reject(no_environment(command.environment))
    current = _current(db, command)
    app_id, version = current or (command.id, 0)
    if version and _fingerprint(db, app_id, version) == command.fingerprint:
        return Published(
            app_id=AppId(app_id),
            version=version,
            is_changed=False,
            functions=_functions(db, app_id),
        )
    if current is None:
        db.execute(
            "INSERT INTO apps VALUES (?, ?, ?, ?, 1, ?, 0, '', '{}')",
            (app_id, command.environment, command.name, command.state, command.at_us),
        )
        copy_grants(db, command.shared_as, app_id)
        if command.state == "deployed":
            db.execute(
                "DELETE FROM stopped_shared_apps WHERE app_id IN"  # noqa: S608
                f" (SELECT id FROM apps WHERE environment = ? AND name = ? AND {OWNER} = ?)",
                (command.environment, command.name, command.owner),
            )
        if command.is_for_lab and not command.shared_as:
            grant(db, app_id, LAB, "see")
    version = _add_version(db, app_id, command)
    set_owner(db, app_id, command.owner)
    return Published(
        app_id=AppId(app_id), version=version, is_changed=True, functions=_functions(db, app_id)
    )


def _current(db: sqlite3.Connection, command: PublishApp) -> tuple[str, int] | None:
    """Return the id and the version of the app to which a publication adds a version."""
    rows = db.execute(
        f"SELECT id, version, {OWNER} FROM apps WHERE id = ?1"  # noqa: S608
        " OR (?2 = 'deployed' AND environment = ?3 AND name = ?4 AND state = 'deployed')"
        " ORDER BY id != ?1, id",
        (command.id, command.state, command.environment, command.name),
    )
    for app_id, version, owner in rows.fetchall():
        if app_id == command.id or share_names(db, command.owner, owner):
            return app_id, version
    return None


def _fingerprint(db: sqlite3.Connection, app_id: str, version: int) -> str:
    found = db.execute(
        "SELECT fingerprint FROM app_versions WHERE app_id = ? AND version = ?", (app_id, version)
    ).fetchone()
    return str(found[0])


def _functions(db: sqlite3.Connection, app_id: str) -> dict[str, FunctionId]:
    found = db.execute("SELECT name, id FROM functions WHERE app_id = ? ORDER BY name", (app_id,))
    return {row[0]: FunctionId(row[1]) for row in found}


def _add_version(db: sqlite3.Connection, app_id: str, command: PublishApp) -> int:
    last = db.execute("SELECT max(version) FROM app_versions WHERE app_id = ?", (app_id,))
    version = int(last.fetchone()[0] or 0) + 1
    db.execute(
        "INSERT INTO app_versions VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
        (
            app_id,
            version,
            command.at_us,
            command.fingerprint,
            command.tag,
            command.commit_info,
            command.strategy,
            msgspec.json.encode(command.definition),
        ),
    )
    db.execute("UPDATE apps SET version = ? WHERE id = ?", (version, app_id))
    db.execute(
        "DELETE FROM app_versions WHERE app_id = ?1 AND version <= ?2"
        " AND NOT EXISTS (SELECT 1 FROM calls WHERE calls.app_id = ?1 AND ended_at_us = 0"
        " AND calls.version > 0 AND calls.version = app_versions.version)",
        (app_id, version - VERSIONS_KEPT),
    )
    if command.strategy == "recreate":
        sql = "UPDATE calls SET version = 0 WHERE app_id = ? AND ended_at_us = 0 AND version > 0"
        db.execute(sql, (app_id,))
    db.executemany(
        "INSERT OR IGNORE INTO functions (id, app_id, name) VALUES (?, ?, ?)",
        [
            (command.functions[spec.name], app_id, spec.name)
            for spec in command.definition.functions
            if spec.name in command.functions
        ],
    )
    if command.state == "deployed":
        replace_schedules(
            db,
            app_id,
            command.definition.functions,
            _functions(db, app_id),
            app=command.name,
            environment=command.environment,
            at_us=command.at_us,
        )
    return version


def _tag_app(db: sqlite3.Connection, _index: int, command: TagApp) -> object:
    tags = msgspec.json.encode(command.tags).decode()
    db.execute("UPDATE apps SET tags = ? WHERE id = ?", (tags, command.id))
    return None


def _stop_app(db: sqlite3.Connection, _index: int, command: StopApp) -> bool:
    """Whether it lived."""
    stopped = db.execute(
        "UPDATE apps SET state = 'stopped', stopped_at_us = ?, reason = ?"
        " WHERE id = ? AND state != 'stopped'",
        (command.at_us, command.reason, command.id),
    ).rowcount
    drop_schedules(db, command.id)
    old = db.execute(
        "SELECT id FROM apps WHERE state = 'stopped' AND id NOT IN stopped_shared_apps"
        " ORDER BY stopped_at_us DESC, id LIMIT -1 OFFSET ?",
        (STOPPED_KEPT,),
    ).fetchall()
    db.executemany("DELETE FROM app_versions WHERE app_id = ?", old)
    db.executemany("DELETE FROM functions WHERE app_id = ?", old)
    db.executemany("DELETE FROM apps WHERE id = ?", old)
    return stopped == 1


DOMAIN = Domain(
    tables=TABLES,
    commands={
        CreateEnvironment: _create_environment,
        DeleteEnvironment: _delete_environment,
        PublishApp: _publish_app,
        TagApp: _tag_app,
        StopApp: _stop_app,
    },
)

# --- queries --------------------------------------------------------------------------------------

_APPS = f"SELECT *, {OWNER} FROM apps "  # noqa: S608 - a constant


@dataclass(frozen=True, slots=True)
class AppRow:
    """An app that outlives its client; fields as the columns of the table."""

    id: AppId
    environment: str
    name: str
    state: Literal["deployed", "detached", "stopped"]
    version: int
    created_at_us: int
    stopped_at_us: int
    reason: str
    tags: str
    owner: str


@dataclass(frozen=True, slots=True)
class VersionRow:
    """A version of a deployed app."""

    version: int
    at_us: int
    fingerprint: str
    tag: str
    commit_info: str
    strategy: Literal["rolling", "recreate"]


class Apps:
    """What the state knows about deployed and detached apps."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def environments(self) -> list[tuple[str, int, int]]:
        """Name, time of creation and number of live apps of each, by name."""
        return [
            (row[0], row[1], row[2])
            for row in await self._reader.rows(
                "SELECT name, created_at_us, (SELECT count(*) FROM apps WHERE environment ="
                " environments.name AND state != 'stopped') FROM environments ORDER BY name"
            )
        ]

    async def check_environment(self, name: str) -> None:
        """Refuse an environment that does not exist: NotFoundError."""
        if not await self._reader.rows("SELECT 1 FROM environments WHERE name = ?", (name,)):
            raise no_environment(name)

    async def live(self) -> list[AppRow]:
        """Deployed and detached apps, newest first."""
        sql = _APPS + "WHERE state != 'stopped' ORDER BY created_at_us DESC, id"
        return [AppRow(*row) for row in await self._reader.rows(sql)]

    async def is_live(self, app_id: str) -> bool:
        """Whether an app is deployed or detached and has not stopped."""
        sql = "SELECT 1 FROM apps WHERE id = ? AND state != 'stopped'"
        return bool(await self._reader.rows(sql, (app_id,)))

    async def get(self, app_id: str) -> AppRow | None:
        """An app by its whole id."""
        rows = await self._reader.rows(_APPS + "WHERE id = ?", (app_id,))
        return AppRow(*rows[0]) if rows else None

    async def deployed(self, environment: str, name: str) -> list[AppRow]:
        """Return everybody's deployed apps of a name, the oldest first."""
        where = "WHERE environment = ? AND name = ? AND state = 'deployed' ORDER BY created_at_us"
        return [AppRow(*row) for row in await self._reader.rows(_APPS + where, (environment, name))]

    async def stopped_while_shared(self, environment: str, name: str) -> list[AppRow]:
        """Return the shared apps of a name that have stopped, and were not deployed again."""
        where = "WHERE id IN stopped_shared_apps AND environment = ? AND name = ? ORDER BY id"
        return [AppRow(*row) for row in await self._reader.rows(_APPS + where, (environment, name))]

    async def running_earlier_versions(self, app_id: str) -> list[str]:
        """Return the detached apps that run earlier versions of a deployed one."""
        rows = await self._reader.rows(
            "SELECT id FROM apps JOIN app_versions ON app_id = id"
            " WHERE state = 'detached' AND tag GLOB 'version * of ' || ?",
            (app_id,),
        )
        return [row[0] for row in rows]

    async def versions(self, app_id: str) -> list[VersionRow]:
        """The versions of an app, newest first."""
        return [
            VersionRow(*row)
            for row in await self._reader.rows(
                "SELECT version, at_us, fingerprint, tag, commit_info, strategy"
                " FROM app_versions WHERE app_id = ? ORDER BY version DESC",
                (app_id,),
            )
        ]

    async def definition(self, app_id: str, version: int) -> Definition:
        """What a version runs.

        Raises:
            NotFoundError: the app has no such version, or not any more.
        """
        rows = await self._reader.rows(
            "SELECT definition FROM app_versions WHERE app_id = ? AND version = ?",
            (app_id, version),
        )
        if not rows:
            raise NotFoundError(f"app {app_id} has no version {version}")
        return msgspec.json.decode(rows[0][0], type=Definition)

    async def functions(self, app_id: str) -> dict[str, FunctionId]:
        """Ids of an app's functions by name, also of those that its newest version left out."""
        rows = await self._reader.rows("SELECT name, id FROM functions WHERE app_id = ?", (app_id,))
        return {row[0]: FunctionId(row[1]) for row in rows}
