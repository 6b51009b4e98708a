"""Guests: hosts that get only what their own containers need, and what each container may have.

A guest has a row in ``hosts`` and one here. A *grant* is written by the leader when it places a
function's container on a guest, or adds to what a sandbox has. That of an attempt follows from its
job or its order. Whatever a guest asks is checked against them (``guest_requests.py``).
"""

from __future__ import annotations

import sqlite3

import msgspec

from hostd.errors import ConflictError
from hostd.ids import HostId
from hostd.model import FunctionDefinition, Mount
from hostd.model.allocations import HeldAllocation
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

ENDED_KEPT_US = 6 * 3_600 * 1_000_000
"""For the last commits of a container that has ended: hundreds of gigabytes on a slow line."""
REMOVED_KEPT_US = 86_400 * 1_000_000
"""After the end of its certificate: clocks may be wrong by so much."""

TABLES = """
CREATE TABLE guests (
    id               TEXT PRIMARY KEY,  -- hosts.id
    site             TEXT NOT NULL,     -- guests of one site reach each other
    private_address  TEXT NOT NULL,     -- host:port for those
    ends_at_us       INTEGER NOT NULL   -- of its certificate
) STRICT;

CREATE TABLE guest_grants (
    id           TEXT PRIMARY KEY,      -- of the container
    host_id      TEXT NOT NULL,
    content      TEXT NOT NULL,         -- JSON of Grant
    ended_at_us  INTEGER NOT NULL       -- 0: the container may still run
) STRICT;
CREATE INDEX guest_grants_by_host ON guest_grants (host_id);
"""


class Grant(msgspec.Struct, frozen=True, kw_only=True):
    """What a guest may have for one container."""

    held: HeldAllocation
    host_id: HostId
    environment: str
    images: tuple[str, ...]
    secrets: tuple[str, ...] = ()
    """Ids, or sealed variables."""
    mounts: tuple[Mount, ...] = ()
    token_life_s: float = 0
    """Of a sandbox's identity token; 0: it has none."""
    function: FunctionDefinition | None = None
    """What a function's container runs, without the names of its files."""
    sandbox: tuple[str, str | None] | None = None
    """App and name of a sandbox."""
    named_hosts: tuple[str, ...] = ()
    """The hosts that its owner has named. A rented machine gets secrets only if it is one."""
    has_ended: bool = False
    """Only its last commits and readings are taken."""


class AdmitGuest(Change, frozen=True, kw_only=True):
    """A guest belongs to the cluster. Again, it gets these addresses; rejected once removed."""

    id: HostId
    name: str
    address: str
    site: str
    private_address: str
    ends_at_us: int
    labels: dict[str, str]


class RecordGrants(Change, frozen=True, kw_only=True):
    """Add grants, or replace those of the same containers."""

    grants: tuple[Grant, ...]


class ExpireGuests(Change, frozen=True, kw_only=True):
    """End these grants; remove guests whose certificates have ended; drop what ended long ago."""

    ended: tuple[str, ...] = ()


def _admit(db: sqlite3.Connection, _index: int, guest: AdmitGuest) -> None:
    known = db.execute("SELECT role, state FROM hosts WHERE id = ?", (guest.id,)).fetchone()
    if known is not None and (known[0] != "guest" or known[1] == "removed"):
        raise Reject(ConflictError(f"host {guest.id} was removed from the cluster, or is no guest"))
    labels = msgspec.json.encode(guest.labels, order="sorted").decode()
    db.execute(
        "INSERT INTO hosts VALUES (?, ?, ?, 'guest', 'active', '', ?, 0, ?, '')"
        " ON CONFLICT (id) DO UPDATE SET address = excluded.address",
        (guest.id, guest.name, guest.address, labels, guest.at_us),
    )
    # An earlier certificate may last longer, and its host must be refused until then.
    db.execute(
        "INSERT INTO guests VALUES (?, ?, ?, ?) ON CONFLICT (id) DO UPDATE SET"
        " private_address = excluded.private_address,"
        " ends_at_us = max(ends_at_us, excluded.ends_at_us)",
        (guest.id, guest.site, guest.private_address, guest.ends_at_us),
    )


def _record(db: sqlite3.Connection, _index: int, command: RecordGrants) -> None:
    db.executemany(
        "INSERT OR REPLACE INTO guest_grants VALUES (?, ?, ?, 0)",
        (
            (each.held.id, each.host_id, msgspec.json.encode(each, order="deterministic").decode())
            for each in command.grants
        ),
    )


def _expire(db: sqlite3.Connection, _index: int, command: ExpireGuests) -> None:
    now_us = command.at_us
    db.executemany(
        "UPDATE guest_grants SET ended_at_us = ? WHERE id = ? AND ended_at_us = 0",
        ((now_us, each) for each in command.ended),
    )
    db.execute(
        "UPDATE hosts SET state = 'removed', reason = 'its certificate has ended'"
        " WHERE state != 'removed' AND id IN (SELECT id FROM guests WHERE ends_at_us < ?)",
        (now_us,),
    )
    old = (now_us - REMOVED_KEPT_US,)
    db.execute("DELETE FROM hosts WHERE id IN (SELECT id FROM guests WHERE ends_at_us < ?)", old)
    db.execute("DELETE FROM guests WHERE ends_at_us < ?", old)
    db.execute(f"DELETE FROM guest_grants WHERE {_SPENT}", (now_us,))  # noqa: S608 - constants


_SPENT = (
    f"ended_at_us BETWEEN 1 AND ?1 - {ENDED_KEPT_US}"  # noqa: S608 - a constant
    " OR host_id NOT IN (SELECT id FROM hosts WHERE state != 'removed')"
)

DOMAIN = Domain(
    tables=TABLES,
    commands={AdmitGuest: _admit, RecordGrants: _record, ExpireGuests: _expire},
)


def _grant(row: tuple[str, int]) -> Grant:
    return msgspec.structs.replace(msgspec.json.decode(row[0], type=Grant), has_ended=row[1] > 0)


class Guests:
    """What the state knows about grants."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def grants(self, host_id: HostId, ids: list[str]) -> list[Grant]:
        """Of those of the containers that have one on this guest."""
        rows = await self._reader.rows(
            "SELECT content, ended_at_us FROM guest_grants"
            " WHERE host_id = ? AND id IN (SELECT value FROM json_each(?))",
            (host_id, msgspec.json.encode(ids).decode()),
        )
        return list(map(_grant, rows))

    async def naming(self, host_id: HostId, text: str) -> list[Grant]:
        """The grants of a guest in which an id or a name occurs; of ended ones the last 50."""
        some = (
            "SELECT content, ended_at_us FROM guest_grants"
            " WHERE host_id = ?1 AND instr(content, ?2) AND ended_at_us"
        )
        rows = await self._reader.rows(
            f"{some} = 0 UNION ALL SELECT * FROM ({some} > 0 ORDER BY 2 DESC LIMIT 50)",  # noqa: S608
            (host_id, msgspec.json.encode(text).decode()),
        )
        return list(map(_grant, rows))

    async def open(self) -> dict[str, HostId]:
        """The containers whose grants have not ended, and their hosts."""
        sql = "SELECT id, host_id FROM guest_grants WHERE ended_at_us = 0"
        return dict(await self._reader.rows(sql))

    async def has_expired(self, now_us: int) -> bool:
        """Whether ``ExpireGuests`` would remove or drop anything."""
        rows = await self._reader.rows(
            f"SELECT 1 FROM guest_grants WHERE {_SPENT} UNION ALL"  # noqa: S608 - constants
            " SELECT 1 FROM guests JOIN hosts USING (id)"
            f" WHERE ends_at_us < ?1 - (state = 'removed') * {REMOVED_KEPT_US} LIMIT 1",
            (now_us,),
        )
        return bool(rows)
