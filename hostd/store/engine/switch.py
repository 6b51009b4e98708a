"""The last entry of a release, with which all hosts of a lab switch to another one.

Once ``BeginSwitch`` is applied, the state stands still: every command but ``FinishSwitch`` is void.
Each host restarts as the new release and migrates that same state, and the first command of a
restarted daemon is ``FinishSwitch``. So each command is applied by the release that wrote it.

Both commands and the column ``meta.switch`` are read by the release before and the release after a
switch. Their encodings may therefore only gain fields that have defaults.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.ids import Digest
from hostd.store.change import Change, Domain


class BeginSwitch(Change, frozen=True, kw_only=True):
    """All hosts shall restart as the release that they have installed from this bundle."""

    version: str
    digest: Digest


class FinishSwitch(Change, frozen=True, kw_only=True):
    """Let the state take commands again."""

    begun_at_us: int
    """This names the switch, so that a late command does not finish a later one."""


def switch_of(db: sqlite3.Connection) -> BeginSwitch | None:
    """Return the switch that is under way, if there is one."""
    (text,) = db.execute("SELECT switch FROM meta").fetchone()
    return msgspec.json.decode(text, type=BeginSwitch) if text else None


def _begin(db: sqlite3.Connection, _index: int, command: BeginSwitch) -> None:
    db.execute("UPDATE meta SET switch = ?", (msgspec.json.encode(command).decode(),))


def _finish(db: sqlite3.Connection, _index: int, command: FinishSwitch) -> None:
    switch = switch_of(db)
    if switch is not None and switch.at_us == command.begun_at_us:
        db.execute("UPDATE meta SET switch = ''")


DOMAIN = Domain(tables="", commands={BeginSwitch: _begin, FinishSwitch: _finish})
