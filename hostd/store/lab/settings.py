"""The lab's settings, and each host's report of those that it overrides.

A value is stored as the text that an environment variable would have. Apply does not check it.
"""

from __future__ import annotations

import sqlite3
from typing import NamedTuple

import msgspec

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE lab_settings (
    key            TEXT PRIMARY KEY,  -- a dotted name, or a switch of the table policy
    value          TEXT,              -- sealed if it is a credential; NULL: unset, or a switch
    changed_by     TEXT NOT NULL,     -- the name of the admin
    changed_at_us  INTEGER NOT NULL
) STRICT;

CREATE TABLE host_settings (
    host_id  TEXT PRIMARY KEY,
    report   TEXT NOT NULL            -- HostReport as JSON
) STRICT;
"""


class SettingRow(NamedTuple):
    """The last change of one setting."""

    value: str | None
    changed_by: str
    changed_at_us: int


class Override(msgspec.Struct, frozen=True):
    """A value that a host uses whatever the lab's is, and the file, variable or flag behind it."""

    value: str
    source: str


class HostReport(msgspec.Struct, frozen=True, kw_only=True):
    """What the other hosts need in order to work out a host's settings, also while it is down."""

    overrides: dict[str, Override] = {}
    started_with: dict[str, str] = {}
    """The values in effect of the settings that only a restart applies."""


class SetLabSetting(Change, frozen=True, kw_only=True):
    """Set or unset one setting."""

    key: str
    value: str | None
    changed_by: str


class ReportHostSettings(Change, frozen=True, kw_only=True):
    """Replace the report of one host."""

    host_id: str
    report: HostReport


def _set(db: sqlite3.Connection, _index: int, command: SetLabSetting) -> None:
    row = (command.key, command.value, command.changed_by, command.at_us)
    db.execute("INSERT OR REPLACE INTO lab_settings VALUES (?, ?, ?, ?)", row)


def _report(db: sqlite3.Connection, _index: int, command: ReportHostSettings) -> None:
    row = (command.host_id, msgspec.json.encode(command.report).decode())
    db.execute("INSERT OR REPLACE INTO host_settings VALUES (?, ?)", row)


class SettingRecords:
    """Queries on the settings."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> dict[str, SettingRow]:
        """Return every setting that an admin has changed, by its key."""
        sql = "SELECT key, value, changed_by, changed_at_us FROM lab_settings"
        return {key: SettingRow(*rest) for key, *rest in await self._reader.rows(sql)}

    async def reports(self) -> dict[str, HostReport]:
        """Return the hosts' reports by host id, including those of removed hosts."""
        rows = await self._reader.rows("SELECT host_id, report FROM host_settings")
        return {host: msgspec.json.decode(text, type=HostReport) for host, text in rows}


DOMAIN = Domain(tables=TABLES, commands={SetLabSetting: _set, ReportHostSettings: _report})
