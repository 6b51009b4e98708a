"""Rented machines: guests of no pool, which the lab reaches through their SSH port.

Such a machine has the rows of every guest (``guests.py``), and its address is that of its sshd.
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.ids import HostId
from hostd.store.change import Change, Domain

TABLES = """
CREATE TABLE rented_machines (
    id       TEXT PRIMARY KEY,  -- hosts.id
    content  TEXT NOT NULL      -- JSON of Rental
) STRICT;
"""


class Rental(msgspec.Struct, frozen=True, kw_only=True):
    """How the lab logs in to a rented machine, and whose work may run there."""

    account: str
    """The Unix user whose ``authorized_keys`` has the lab's key."""
    host_key: str
    """The public key of the machine's sshd, in OpenSSH's format."""
    sealed_key: str
    """The lab's key pair for this machine, sealed as the variables ``private`` and ``public``."""
    users: tuple[str, ...] = ()
    """The users and groups that may use the machine. If it is empty, all may."""
    earlier_work: tuple[str, ...] = ()
    """The containers that got their secrets and homes there before those needed an owner's word."""


class RecordRental(Change, frozen=True, kw_only=True):
    """Set the rental of a guest. It precedes ``AdmitGuest``, so no host dials the sshd with TLS."""

    id: HostId
    rental: Rental


class DropRental(Change, frozen=True, kw_only=True):
    """Forget the key of a machine that was removed, or was never admitted."""

    id: HostId


def _record(db: sqlite3.Connection, _index: int, command: RecordRental) -> None:
    content = msgspec.json.encode(command.rental).decode()
    db.execute("INSERT OR REPLACE INTO rented_machines VALUES (?, ?)", (command.id, content))


def _drop(db: sqlite3.Connection, _index: int, command: DropRental) -> None:
    db.execute("DELETE FROM rented_machines WHERE id = ?", (command.id,))


DOMAIN = Domain(tables=TABLES, commands={RecordRental: _record, DropRental: _drop})
