"""Invitations, tokens that are renewed by use, and people who sign in by OpenID Connect."""

from __future__ import annotations

import json
import sqlite3
from typing import NamedTuple

import msgspec

from hostd.errors import AlreadyExistsError, AuthError, ConflictError, NotFoundError
from hostd.model import Role
from hostd.model.joining import AccessRequestInfo, ProviderSettings
from hostd.store.access.lineage import end_orphans, people_behind
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE invitations (
    id             TEXT PRIMARY KEY,       -- iv-…
    user_id        TEXT NOT NULL UNIQUE,   -- users.id; a new invitation replaces the last
    hash           BLOB NOT NULL UNIQUE,
    expires_at_us  INTEGER NOT NULL,
    limit_us       INTEGER NOT NULL        -- becomes renewals.limit_us if people invite themselves
) STRICT;
CREATE TABLE renewals (
    token_id   TEXT PRIMARY KEY,   -- user_tokens.id
    period_us  INTEGER NOT NULL,   -- a renewal lets the token last this long from then
    limit_us   INTEGER NOT NULL    -- it is not renewed beyond this moment; 0: no limit
) STRICT, WITHOUT ROWID;
CREATE TABLE sign_in_provider (
    one       INTEGER PRIMARY KEY CHECK (one = 1),
    settings  TEXT NOT NULL,   -- JSON of ProviderSettings, without the secret
    secret    BLOB NOT NULL    -- sealed; empty: a public client
) STRICT;
CREATE TABLE provider_accounts (
    issuer        TEXT NOT NULL,
    subject       TEXT NOT NULL,
    user_id       TEXT NOT NULL,      -- users.id; the row stays, to keep a deleted user out
    is_by_groups  INTEGER NOT NULL,   -- 1: groups decide the role; 0: an admin does
    PRIMARY KEY (issuer, subject)
) STRICT, WITHOUT ROWID;
CREATE TABLE access_requests (
    id           TEXT PRIMARY KEY,   -- rq-…, derived from issuer and subject
    info         TEXT NOT NULL,      -- JSON of AccessRequestInfo
    asked_at_us  INTEGER NOT NULL
) STRICT;
CREATE TRIGGER renewal_goes_with_token AFTER DELETE ON user_tokens BEGIN
    DELETE FROM renewals WHERE token_id = old.id;
END;
CREATE TRIGGER ways_in_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM invitations WHERE user_id = old.id;
END;
"""
REQUESTS_MAX = 500
"""A university's provider admits everybody, so the oldest requests make room for new ones."""

_RENEWED_END = """
SELECT min(end_us) FROM (
    SELECT ?2 + period_us AS end_us FROM renewals WHERE token_id = ?1
    UNION ALL SELECT limit_us FROM renewals WHERE token_id = ?1 AND limit_us
    UNION ALL SELECT t.expires_at_us FROM lineage l JOIN user_tokens t ON t.id = l.maker
        WHERE l.id = ?1 AND t.expires_at_us
) WHERE EXISTS (SELECT 1 FROM renewals WHERE token_id = ?1)
"""
"""When token ?1 would end if it were renewed at ?2: never after a token that it was made with."""
_OPEN_INVITATION = """
SELECT i.id, i.user_id, i.limit_us FROM invitations i JOIN users u ON u.id = i.user_id
WHERE i.hash = ? AND i.expires_at_us > ? AND NOT u.is_disabled
"""


class NewInvitation(msgspec.Struct, frozen=True, kw_only=True):
    """One person's part of ``Invite``."""

    id: str
    name: str
    hash: bytes
    new_user_id: str
    new_role: Role
    """These two are used if no user has the name."""


class Invite(Change, frozen=True, kw_only=True):
    """Invite people, and add those who are not users. Answers whether the inviter still counts."""

    people: tuple[NewInvitation, ...]
    expires_at_us: int
    limit_us: int
    makers: dict[str, Role]
    """As in ``lineage.Derive``. The invitations end with these while they are open."""


class AcceptInvitation(Change, frozen=True, kw_only=True):
    """Turn an invitation into a token that is renewed. Rejected when it is not open."""

    hash: bytes
    token_id: str
    token_hash: bytes
    period_us: int


class AllowRenewal(Change, frozen=True, kw_only=True):
    """Let a token be renewed by use, and renew it. Rejected when it is absent or has expired."""

    id: str
    period_us: int
    limit_us: int = 0
    is_independent: bool = False
    """From here on the token does not end with the credential that it was made with."""


class RenewToken(Change, frozen=True, kw_only=True):
    """Move the end of a token that may be renewed. A token that has ended is not revived."""

    id: str


class SetProvider(Change, frozen=True, kw_only=True):
    """Replace the lab's OpenID Connect provider. None removes it."""

    settings: ProviderSettings | None
    secret: bytes = b""


class RequestAccess(Change, frozen=True, kw_only=True):
    """Put somebody on the list of those who wait for an admin."""

    request: AccessRequestInfo


class DropAccessRequest(Change, frozen=True, kw_only=True):
    """Take somebody off that list. Rejected when they are not on it."""

    id: str


class LinkProviderAccount(Change, frozen=True, kw_only=True):
    """Let an account at the provider sign in as a user, and take it off the waiting list.

    With ``new_name`` the user is added, without a Unix account. Rejected when the name is taken.
    """

    issuer: str
    subject: str
    request_id: str
    user_id: str
    is_by_groups: bool
    new_name: str = ""
    new_role: Role = "user"


def no_invitation() -> AuthError:
    """Return the one refusal for every invitation that cannot be accepted."""
    return AuthError(
        "this invitation was used already, has expired or was replaced, or its link is incomplete",
        hint="ask an admin for a new one: hostctl user invite NAME",
    )


def no_request(request_id: str) -> NotFoundError:
    """Return the error for an access request that does not exist."""
    return NotFoundError(
        f"nobody waits under the id {request_id}", hint="hostctl user waiting lists all who do"
    )


def _add_user(db: sqlite3.Connection, user_id: str, name: str, role: Role, at_us: int) -> None:
    db.execute("INSERT OR IGNORE INTO users VALUES (?, ?, ?, 0, ?)", (user_id, name, role, at_us))


def _invite(db: sqlite3.Connection, _index: int, command: Invite) -> bool:
    db.execute("DELETE FROM invitations WHERE expires_at_us <= ?", (command.at_us,))
    for each in command.people:
        _add_user(db, each.new_user_id, each.name, each.new_role, command.at_us)
        db.execute(
            "INSERT OR REPLACE INTO invitations SELECT ?, id, ?, ?, ? FROM users WHERE name = ?",
            (each.id, each.hash, command.expires_at_us, command.limit_us, each.name),
        )
        rows = [(each.id, maker, role) for maker, role in command.makers.items()]
        db.executemany("INSERT OR REPLACE INTO lineage VALUES (?, ?, ?, 0)", rows)
    end_orphans(db)
    first = db.execute("SELECT 1 FROM invitations WHERE id = ?", (command.people[0].id,))
    return first.fetchone() is not None


def _accept(db: sqlite3.Connection, _index: int, command: AcceptInvitation) -> None:
    token_id = command.token_id
    if db.execute("SELECT 1 FROM user_tokens WHERE id = ?", (token_id,)).fetchone():
        return
    found = db.execute(_OPEN_INVITATION, (command.hash, command.at_us)).fetchone()
    if found is None:
        raise Reject(no_invitation())
    invitation_id, user_id, limit_us = found
    db.execute("DELETE FROM invitations WHERE id = ?", (invitation_id,))
    own = "SELECT 1 FROM lineage WHERE id = ? AND maker = ?"
    if db.execute(own, (invitation_id, user_id)).fetchone():
        # An admin who invites themselves must not get more lasting access than they have.
        db.execute("UPDATE lineage SET id = ? WHERE id = ?", (token_id, invitation_id))
        inviters = []
    else:
        inviters, limit_us = people_behind(db, invitation_id), 0
        db.execute("DELETE FROM lineage WHERE id = ?", (invitation_id,))
    db.execute("INSERT INTO renewals VALUES (?, ?, ?)", (token_id, command.period_us, limit_us))
    (ends_at_us,) = db.execute(_RENEWED_END, (token_id, command.at_us)).fetchone()
    db.execute(
        "INSERT INTO user_tokens VALUES (?, ?, 'laptop', ?, ?, ?, '', ?)",
        (token_id, user_id, command.token_hash, ends_at_us, command.at_us, json.dumps(inviters)),
    )


def _allow_renewal(db: sqlite3.Connection, index: int, command: AllowRenewal) -> None:
    row = db.execute("SELECT expires_at_us FROM user_tokens WHERE id = ?", (command.id,)).fetchone()
    if row is None or 0 < row[0] <= command.at_us:
        hint = "hostctl user invite NAME lets its user sign in again"
        raise Reject(NotFoundError(f"there is no token {command.id}, or it has expired", hint=hint))
    if not row[0]:
        raise Reject(ConflictError(f"token {command.id} never expires, so it needs no renewal"))
    renewal = command.id, command.period_us, command.limit_us
    db.execute("INSERT OR REPLACE INTO renewals VALUES (?, ?, ?)", renewal)
    if command.is_independent:
        db.execute("DELETE FROM lineage WHERE id = ?", (command.id,))
    _renew(db, index, RenewToken(at_us=command.at_us, id=command.id))


def _renew(db: sqlite3.Connection, _index: int, command: RenewToken) -> None:
    (ends_at_us,) = db.execute(_RENEWED_END, (command.id, command.at_us)).fetchone()
    db.execute(
        "UPDATE user_tokens SET expires_at_us = ?1"
        " WHERE id = ?2 AND expires_at_us > ?3 AND expires_at_us < ?1",
        (ends_at_us, command.id, command.at_us),
    )


def _set_provider(db: sqlite3.Connection, _index: int, command: SetProvider) -> None:
    db.execute("DELETE FROM sign_in_provider")
    if command.settings is not None:
        text = msgspec.json.encode(command.settings).decode()
        db.execute("INSERT INTO sign_in_provider VALUES (1, ?, ?)", (text, command.secret))


def _request_access(db: sqlite3.Connection, _index: int, command: RequestAccess) -> None:
    row = command.request.id, msgspec.json.encode(command.request).decode(), command.at_us
    db.execute("INSERT OR REPLACE INTO access_requests VALUES (?, ?, ?)", row)
    db.execute(
        "DELETE FROM access_requests WHERE id IN"
        " (SELECT id FROM access_requests ORDER BY asked_at_us DESC, id LIMIT -1 OFFSET ?)",
        (REQUESTS_MAX,),
    )


def _drop_request(db: sqlite3.Connection, _index: int, command: DropAccessRequest) -> None:
    if not db.execute("DELETE FROM access_requests WHERE id = ?", (command.id,)).rowcount:
        raise Reject(no_request(command.id))


def _link(db: sqlite3.Connection, _index: int, command: LinkProviderAccount) -> None:
    name = command.new_name
    if db.execute("SELECT 1 FROM users WHERE id = ?", (command.user_id,)).fetchone() is None:
        if not name:
            raise Reject(NotFoundError(f"there is no user {command.user_id}"))
        if db.execute("SELECT 1 FROM users WHERE name = ?", (name,)).fetchone():
            hint = "choose another name, or add --existing if it is the same person"
            raise Reject(AlreadyExistsError(f"there is a user {name} already", hint=hint))
        _add_user(db, command.user_id, name, command.new_role, command.at_us)
        # In the same transaction, so that the user never has the Unix account of their name.
        db.execute("INSERT OR REPLACE INTO unix_accounts VALUES (?, '')", (name,))
    row = command.issuer, command.subject, command.user_id, command.is_by_groups
    db.execute("INSERT OR REPLACE INTO provider_accounts VALUES (?, ?, ?, ?)", row)
    db.execute("DELETE FROM access_requests WHERE id = ?", (command.request_id,))


DOMAIN = Domain(
    tables=TABLES,
    commands={
        Invite: _invite,
        AcceptInvitation: _accept,
        AllowRenewal: _allow_renewal,
        RenewToken: _renew,
        SetProvider: _set_provider,
        RequestAccess: _request_access,
        DropAccessRequest: _drop_request,
        LinkProviderAccount: _link,
    },
)


class Renewal(NamedTuple):
    """How a token is renewed."""

    period_us: int
    renewed_end_us: int
    """When it would end if it were renewed now."""


class Joining:
    """Answers questions about invitations, renewals and the provider."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def is_invited(self, code_hash: bytes, now_us: int) -> bool:
        """Return whether an invitation can be accepted."""
        return bool(await self._reader.rows(_OPEN_INVITATION, (code_hash, now_us)))

    async def invited_until(self, now_us: int) -> dict[str, int]:
        """Return the ends of the open invitations, by user id."""
        query = "SELECT user_id, expires_at_us FROM invitations WHERE expires_at_us > ?"
        return {row[0]: row[1] for row in await self._reader.rows(query, (now_us,))}

    async def renewed_tokens(self) -> set[str]:
        """Return the ids of the tokens that use renews."""
        return {row[0] for row in await self._reader.rows("SELECT token_id FROM renewals", ())}

    async def renewal(self, token_id: str, now_us: int) -> Renewal | None:
        """Return how a token is renewed, or None if it is not."""
        query = f"SELECT period_us, ({_RENEWED_END}) FROM renewals WHERE token_id = ?1"  # noqa: S608
        rows = await self._reader.rows(query, (token_id, now_us))
        return Renewal(*rows[0]) if rows else None

    async def provider(self) -> tuple[ProviderSettings, bytes] | None:
        """Return the provider's settings and its sealed secret, or None if the lab has none."""
        rows = await self._reader.rows("SELECT settings, secret FROM sign_in_provider", ())
        if not rows:
            return None
        return msgspec.json.decode(rows[0][0], type=ProviderSettings), rows[0][1]

    async def account(self, issuer: str, subject: str) -> tuple[str, bool] | None:
        """Return the id of an account's user, and whether groups decide that user's role.

        The user may have been deleted.
        """
        rows = await self._reader.rows(
            "SELECT user_id, is_by_groups FROM provider_accounts WHERE issuer = ? AND subject = ?",
            (issuer, subject),
        )
        return (rows[0][0], bool(rows[0][1])) if rows else None

    async def users_at(self, issuer: str) -> set[str]:
        """Return the ids of the users who have an account at this provider."""
        query = "SELECT user_id FROM provider_accounts WHERE issuer = ?"
        return {row[0] for row in await self._reader.rows(query, (issuer,))}

    async def requests(self) -> list[AccessRequestInfo]:
        """Return those who wait for an admin, the longest waiting first."""
        rows = await self._reader.rows("SELECT info FROM access_requests ORDER BY asked_at_us", ())
        return [msgspec.json.decode(row[0], type=AccessRequestInfo) for row in rows]
