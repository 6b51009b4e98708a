"""The cluster's hosts, who may join it, and its identity."""

from __future__ import annotations

import hmac
import sqlite3
from dataclasses import dataclass
from typing import Any, Final, Literal

import msgspec

from hostd.errors import AuthError, ConflictError, NotFoundError
from hostd.ids import HostId
from hostd.store.change import Change, Domain, Reject
from hostd.store.cloud.rented import Rental
from hostd.store.lab.former_names import record_name
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE cluster (
    only            INTEGER PRIMARY KEY CHECK (only = 1),
    id              TEXT NOT NULL,     -- cl-…, made with the CA; hosts of others are refused
    ca_certificate  TEXT NOT NULL,     -- PEM; its key is a file of the members, never here
    created_at_us   INTEGER NOT NULL
) STRICT;

CREATE TABLE hosts (
    id              TEXT PRIMARY KEY,  -- ho-…, chosen by the cluster and named in the certificate
    name            TEXT NOT NULL,     -- host name, for people; need not be unique
    address         TEXT NOT NULL,     -- host:port where other hosts reach it; empty: it is alone
    role            TEXT NOT NULL,     -- HostRole
    state           TEXT NOT NULL,     -- HostState; a removed host stays, so that it is refused
    reason          TEXT NOT NULL,     -- why it is in this state; may be empty
    labels          TEXT NOT NULL,     -- JSON object of texts
    drain_until_us  INTEGER NOT NULL,  -- what still runs then is stopped; 0: not draining
    joined_at_us    INTEGER NOT NULL,
    member          TEXT NOT NULL      -- its name in the replicated log (Store.identity)
) STRICT;

CREATE TABLE join_tokens (
    id              TEXT PRIMARY KEY,  -- second part of the token's text
    secret_hash     TEXT NOT NULL,     -- SHA-256 of its last part, in hexadecimal
    role            TEXT NOT NULL,     -- of the hosts that use it
    labels          TEXT NOT NULL,     -- JSON object of texts, given to these hosts
    expires_at_us   INTEGER NOT NULL,
    uses_left       INTEGER NOT NULL,  -- at least 1: a used one is deleted
    created_at_us   INTEGER NOT NULL
) STRICT;
"""

HostRole = Literal["member", "worker"]
"""member: may hold the state, lead, and admit others. worker: runs containers and keeps blobs.
No token admits a host of the third role, guest (``guests.py``)."""
HostState = Literal["active", "cordoned", "draining", "leaving", "removed"]
"""leaving: drained, and without a vote. removed: refused for ever."""
EMPTIED: Final = ("draining", "leaving")
"""States of hosts that lose their work."""

# --- commands -------------------------------------------------------------------------------------


class FoundCluster(Change, frozen=True, kw_only=True):
    """The cluster has this identity. Only the first one counts; the answer is the id that holds."""

    id: str
    ca_certificate: str


class RecordHost(Change, frozen=True, kw_only=True):
    """A host says who and where it is. Its role, state and labels stay what they are."""

    id: HostId
    name: str
    member: str
    address: str = ""


class AddToken(Change, frozen=True, kw_only=True):
    """Hosts may join with this token."""

    id: str
    secret_hash: str
    role: HostRole
    expires_at_us: int
    labels: dict[str, str]
    uses: int = 1


class DropToken(Change, frozen=True, kw_only=True):
    """Nobody may join with this token any more. Rejected when it is unknown."""

    id: str


class AdmitHost(Change, frozen=True, kw_only=True):
    """A host joins by a token, whose use this is. Rejected when the token does not admit it."""

    id: HostId
    name: str
    address: str
    token_id: str
    secret_hash: str


class SetHostState(Change, frozen=True, kw_only=True):
    """Cordon, drain, remove or take back. Rejected for a removed host: it must join again.

    The last member cannot leave: nobody else may hold the state.
    """

    id: HostId
    state: HostState
    reason: str = ""
    drain_until_us: int = 0


class LabelHost(Change, frozen=True, kw_only=True):
    """Set labels; an empty value takes the label away."""

    id: HostId
    labels: dict[str, str]


# --- what they do ---------------------------------------------------------------------------------


def _found_cluster(db: sqlite3.Connection, _index: int, command: FoundCluster) -> str:
    db.execute(
        "INSERT OR IGNORE INTO cluster VALUES (1, ?, ?, ?)",
        (command.id, command.ca_certificate, command.at_us),
    )
    found: str = db.execute("SELECT id FROM cluster").fetchone()[0]
    return found


def _record_host(db: sqlite3.Connection, _index: int, command: RecordHost) -> object:
    _refuse_removed(db, command.id)
    record_name(db, command.id, command.name)
    db.execute(
        "INSERT INTO hosts VALUES (?, ?, ?, 'member', 'active', '', '{}', 0, ?, ?)"
        " ON CONFLICT (id) DO UPDATE SET"
        " name = excluded.name, address = excluded.address, member = excluded.member",
        (command.id, command.name, command.address, command.at_us, command.member),
    )
    return None


def _add_token(db: sqlite3.Connection, _index: int, command: AddToken) -> object:
    db.execute("DELETE FROM join_tokens WHERE expires_at_us < ?", (command.at_us,))
    db.execute(
        "INSERT OR REPLACE INTO join_tokens VALUES (?, ?, ?, ?, ?, ?, ?)",
        (
            command.id,
            command.secret_hash,
            command.role,
            _json(command.labels),
            command.expires_at_us,
            command.uses,
            command.at_us,
        ),
    )
    return None


def _drop_token(db: sqlite3.Connection, _index: int, command: DropToken) -> object:
    if not db.execute("DELETE FROM join_tokens WHERE id = ?", (command.id,)).rowcount:
        raise Reject(NotFoundError(f"join token {command.id} is not known"))
    return None


def _admit_host(db: sqlite3.Connection, _index: int, command: AdmitHost) -> str:
    """The role of the new host."""
    known = db.execute("SELECT role FROM hosts WHERE id = ?", (command.id,)).fetchone()
    if known is not None:
        return str(known[0])
    token = db.execute(
        "SELECT secret_hash, role, labels, expires_at_us, uses_left FROM join_tokens WHERE id = ?",
        (command.token_id,),
    ).fetchone()
    hint = "make a new one: hostctl host token"
    if token is None or not hmac.compare_digest(token[0], command.secret_hash):
        raise Reject(AuthError("the join token is unknown, or was used already", hint=hint))
    if token[3] < command.at_us:
        late_s = (command.at_us - token[3]) // 1_000_000
        raise Reject(AuthError(f"the join token expired {late_s} s ago", hint=hint))
    db.execute("UPDATE join_tokens SET uses_left = uses_left - 1 WHERE id = ?", (command.token_id,))
    db.execute("DELETE FROM join_tokens WHERE uses_left < 1")
    db.execute(
        "INSERT INTO hosts VALUES (?, ?, ?, ?, 'active', '', ?, 0, ?, '')",
        (command.id, command.name, command.address, token[1], token[2], command.at_us),
    )
    return str(token[1])


def _set_state(db: sqlite3.Connection, _index: int, command: SetHostState) -> object:
    if command.state != "removed":
        _refuse_removed(db, command.id)
    if command.state == "leaving":
        _refuse_last_member(db, command.id)
    changed = db.execute(
        "UPDATE hosts SET state = ?, reason = ?, drain_until_us = ? WHERE id = ?",
        (command.state, command.reason, command.drain_until_us, command.id),
    )
    if not changed.rowcount:
        raise Reject(NotFoundError(f"host {command.id} is not known"))
    return None


def _label_host(db: sqlite3.Connection, _index: int, command: LabelHost) -> object:
    found = db.execute("SELECT labels FROM hosts WHERE id = ?", (command.id,)).fetchone()
    if found is None:
        raise Reject(NotFoundError(f"host {command.id} is not known"))
    labels = {**msgspec.json.decode(found[0], type=dict[str, str]), **command.labels}
    kept = {key: value for key, value in labels.items() if value}
    db.execute("UPDATE hosts SET labels = ? WHERE id = ?", (_json(kept), command.id))
    return None


def _refuse_removed(db: sqlite3.Connection, ident: HostId) -> None:
    found = db.execute("SELECT state FROM hosts WHERE id = ?", (ident,)).fetchone()
    if found is not None and found[0] == "removed":
        raise Reject(
            ConflictError(
                f"host {ident} was removed from the cluster",
                hint="it can join again with a new token, as a new host",
            )
        )


def _refuse_last_member(db: sqlite3.Connection, ident: HostId) -> None:
    others = db.execute(
        "SELECT 1 FROM hosts"
        " WHERE id != ? AND role = 'member' AND state NOT IN ('leaving', 'removed')",
        (ident,),
    )
    if others.fetchone() is None:
        raise Reject(
            ConflictError(
                f"host {ident} is the last member of its cluster: workers cannot hold the state",
                hint="let another machine join as a member first: hostctl host token",
            )
        )


def _json(labels: dict[str, str]) -> str:
    return msgspec.json.encode(dict(sorted(labels.items()))).decode()


DOMAIN = Domain(
    tables=TABLES,
    commands={
        FoundCluster: _found_cluster,
        RecordHost: _record_host,
        AddToken: _add_token,
        DropToken: _drop_token,
        AdmitHost: _admit_host,
        SetHostState: _set_state,
        LabelHost: _label_host,
    },
)

# --- queries --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class HostRow:
    """A host as the state knows it; columns as in ``TABLES``."""

    id: HostId
    name: str
    address: str
    role: HostRole | Literal["guest"]
    state: HostState
    reason: str
    labels: dict[str, str]
    drain_until_us: int
    joined_at_us: int
    member: str
    """Its name in the replicated log; empty until it has started for the first time."""
    site: str = ""
    private_address: str = ""
    """Both of a guest, as in ``guests.TABLES``."""
    former_names: tuple[str, ...] = ()
    """The names that it has had, and that no host has taken since."""
    rental: Rental | None = None
    """Only a guest that an admin has added over SSH has one."""


@dataclass(frozen=True, slots=True, kw_only=True)
class TokenRow:
    """A join token, without its secret."""

    id: str
    role: HostRole
    labels: dict[str, str]
    expires_at_us: int
    uses_left: int


def _host_row(row: Any) -> HostRow:
    return HostRow(
        id=HostId(row[0]),
        name=row[1],
        address=row[2],
        role=row[3],
        state=row[4],
        reason=row[5],
        labels=msgspec.json.decode(row[6], type=dict[str, str]),
        drain_until_us=row[7],
        joined_at_us=row[8],
        member=row[9],
        site=row[10] or "",
        private_address=row[11] or "",
        former_names=tuple(msgspec.json.decode(row[12])),
        rental=msgspec.json.decode(row[13], type=Rental) if row[13] else None,
    )


class Hosts:
    """What the state knows about hosts. Reads see every command whose ``propose`` returned."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def cluster_id(self) -> str | None:
        """The cluster's id; None while this host has always been alone."""
        found = await self._reader.rows("SELECT id FROM cluster")
        return str(found[0][0]) if found else None

    async def all(self, *, removed: bool = False) -> list[HostRow]:
        """All hosts in the order they joined; with ``removed`` those that may not come back too."""
        rows = await self._reader.rows(
            "SELECT hosts.*, site, private_address, (SELECT json_group_array(f.name)"
            " FROM former_host_names f WHERE f.host_id = hosts.id"
            " AND f.name NOT IN (SELECT name FROM hosts WHERE state != 'removed')), r.content"
            " FROM hosts LEFT JOIN guests USING (id) LEFT JOIN rented_machines r USING (id)"
            " ORDER BY joined_at_us, id"
        )
        return [host for host in map(_host_row, rows) if removed or host.state != "removed"]

    async def find(self, ref: str) -> HostRow:
        """The host with this id or name, or the only one whose id begins so.

        Raises:
            NotFoundError: there is none.
            ConflictError: there are several.
        """
        hosts = await self.all()
        found = [host for host in hosts if ref in (host.id, host.name)]
        found = found or [host for host in hosts if len(ref) > 6 and host.id.startswith(ref)]
        if not found:
            raise NotFoundError(f"host {ref} is not known", hint="hostctl host list shows all")
        if len(found) > 1:
            raise ConflictError(f"{ref} means several hosts: {', '.join(h.id for h in found)}")
        return found[0]

    async def tokens(self, now_us: int) -> list[TokenRow]:
        """Join tokens that can still be used."""
        rows = await self._reader.rows(
            "SELECT id, role, labels, expires_at_us, uses_left FROM join_tokens"
            " WHERE expires_at_us >= ? ORDER BY created_at_us",
            (now_us,),
        )
        return [
            TokenRow(
                id=row[0],
                role=row[1],
                labels=msgspec.json.decode(row[2], type=dict[str, str]),
                expires_at_us=row[3],
                uses_left=row[4],
            )
            for row in rows
        ]
