"""The Unix accounts that admins have named for users. Other users have the account of their name.

A row outlives its user, because that user's jobs and apps go on. A new user of the name drops it.
"""

from __future__ import annotations

import sqlite3

from hostd.errors import NotFoundError
from hostd.model.users import Mounter
from hostd.shared.names import ROOT_NAMES
from hostd.store.change import Change, Domain, Reject
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE unix_accounts (
    user_name  TEXT PRIMARY KEY,   -- users.name
    account    TEXT NOT NULL       -- name of the Unix account; '': the user has none
) STRICT, WITHOUT ROWID;
CREATE TRIGGER new_user_has_no_link AFTER INSERT ON users BEGIN
    DELETE FROM unix_accounts WHERE user_name = new.name;
END;
"""


class LinkUnixAccount(Change, frozen=True, kw_only=True):
    """Name a user's Unix account. The command is rejected when the user does not exist."""

    user_name: str
    account: str


def _link(db: sqlite3.Connection, _index: int, command: LinkUnixAccount) -> None:
    name = command.user_name
    if db.execute("SELECT 1 FROM users WHERE name = ?", (name,)).fetchone() is None:
        raise Reject(NotFoundError(f"there is no user {name}"))
    db.execute("INSERT OR REPLACE INTO unix_accounts VALUES (?, ?)", (name, command.account))


DOMAIN = Domain(tables=TABLES, commands={LinkUnixAccount: _link})


class UnixAccounts:
    """Answers which Unix account a user has."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def links(self) -> dict[str, str]:
        """Return the accounts that admins have named, by user name."""
        rows = await self._reader.rows("SELECT user_name, account FROM unix_accounts", ())
        return {str(name): str(account) for name, account in rows}

    async def mounter(self, owner: str, *, has_owners_rules: bool) -> Mounter:
        """Return what a host must know of the owner of work that mounts its directories."""
        rows = await self._reader.rows(
            "SELECT (SELECT account FROM unix_accounts WHERE user_name = ?1),"
            " (SELECT role FROM users WHERE name = ?1)",
            (owner,),
        )
        account, role = rows[0]
        # An ordinary user who has one of root's names gets none of root's rights.
        is_root = owner in ROOT_NAMES and role in (None, "admin")
        return Mounter(
            name=owner,
            unix_name=owner if account is None else account,
            is_root=is_root,
            is_bound_by_owners=has_owners_rules and not is_root,
        )

    async def owner_of(self, account: str) -> str:
        """Return the member who has a Unix account, or else a name for the account itself."""
        rows = await self._reader.rows(
            "SELECT name, account FROM unix_accounts JOIN users ON name = user_name"
            " WHERE ?1 IN (name, account) ORDER BY name != ?1, name",
            (account,),
        )
        members = [str(name) for name, linked in rows if linked == account]
        if members:
            return members[0]
        # The member of this name has another account or none, so they are somebody else.
        return f"{account} (Unix)" if rows else account
