"""How each host sees the lab's bucket or NAS, and whether the lab collects garbage there."""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

import msgspec

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE external_views (
    host_id  TEXT PRIMARY KEY,   -- a row outlives its host, so that store_id is not forgotten
    view     BLOB NOT NULL       -- JSON of ExternalView
) STRICT, WITHOUT ROWID;
CREATE TABLE external_collector (
    id       INTEGER PRIMARY KEY CHECK (id = 1),
    command  BLOB NOT NULL       -- JSON of the last SetCollector
) STRICT;
"""


class ExternalView(msgspec.Struct, frozen=True, kw_only=True):
    """A host's settings, and what it has found. The default is that of a host without a bucket."""

    address: str = ""
    """The bucket with its endpoint, or the directory."""
    role: str = ""
    problem: str = ""
    was_reached: bool = False
    """The host has read from the place since its daemon started."""
    store_id: str = ""
    """The mark of a directory. Once it is known, a directory without it is unmounted, not new."""
    was_agreed: bool = False
    """All hosts have once reached the place with these same settings."""

    @property
    def settings(self) -> tuple[str, str]:
        """What must be equal on all hosts."""
        return self.address, self.role


class ReportExternalView(Change, frozen=True, kw_only=True):
    """Replace a host's view."""

    host_id: str
    view: ExternalView


class SetCollector(Change, frozen=True, kw_only=True):
    """Record the random token by which the place's mark names this cluster."""

    token: str = ""
    """The token is empty while the collection is off."""
    epoch: int = 0
    """The state's epoch, which every restore and every recovery raises."""


class Collector(NamedTuple):
    """Whether this cluster collects the garbage."""

    token: str
    is_restored: bool
    """The token is of an earlier epoch, and allows no collection. The place may have content that
    this state has lost, and the original cluster may still run."""
    epoch: int
    """The present one."""


def _report(db: sqlite3.Connection, _index: int, command: ReportExternalView) -> None:
    values = command.host_id, msgspec.json.encode(command.view)
    db.execute("INSERT OR REPLACE INTO external_views VALUES (?, ?)", values)


def _set_collector(db: sqlite3.Connection, _index: int, command: SetCollector) -> None:
    values = (msgspec.json.encode(command),)
    db.execute("INSERT OR REPLACE INTO external_collector VALUES (1, ?)", values)


DOMAIN = Domain(
    tables=TABLES,
    commands={ReportExternalView: _report, SetCollector: _set_collector},
)


class ExternalStoreState:
    """Reads the two tables."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def views(self) -> dict[str, ExternalView]:
        """Return the views by their hosts' ids, also those of removed hosts."""
        rows = await self._reader.rows("SELECT host_id, view FROM external_views")
        return {row[0]: msgspec.json.decode(row[1], type=ExternalView) for row in rows}

    async def collector(self) -> Collector:
        """Return the state of the collection."""
        sql = "SELECT epoch, (SELECT command FROM external_collector) FROM meta"
        ((epoch, text),) = await self._reader.rows(sql)
        last = msgspec.json.decode(text, type=SetCollector) if text else SetCollector(at_us=0)
        return Collector(last.token, bool(last.token) and last.epoch != epoch, epoch)
