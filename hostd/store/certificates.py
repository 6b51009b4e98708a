"""Certificates of custom domains and the ACME account; keys are sealed before they come here."""

from __future__ import annotations

import sqlite3

from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TABLES = """
CREATE TABLE certificates (
    domain         TEXT PRIMARY KEY,
    issuer         TEXT NOT NULL,      -- URL of an ACME directory; '': the cluster's CA
    sealed         BLOB NOT NULL,      -- sealing.py: chain and key in PEM
    expires_at_us  INTEGER NOT NULL,
    at_us          INTEGER NOT NULL    -- when it was obtained
) STRICT;
CREATE TABLE acme_account (
    one            INTEGER PRIMARY KEY CHECK (one = 1),   -- a table of one row
    sealed         BLOB NOT NULL       -- sealing.py: its key in PEM, and the key's thumbprint
) STRICT;
"""


class PutCertificate(Change, frozen=True, kw_only=True):
    """Replace the certificate of a domain, and forget all that have expired."""

    domain: str
    issuer: str
    sealed: bytes
    expires_at_us: int


class CreateACMEAccount(Change, frozen=True, kw_only=True):
    """The first one stays."""

    sealed: bytes


def _put(db: sqlite3.Connection, _index: int, command: PutCertificate) -> None:
    db.execute("DELETE FROM certificates WHERE expires_at_us < ?", (command.at_us,))
    db.execute(
        "INSERT OR REPLACE INTO certificates (domain, issuer, sealed, expires_at_us, at_us)"
        " VALUES (?, ?, ?, ?, ?)",
        (command.domain, command.issuer, command.sealed, command.expires_at_us, command.at_us),
    )


def _create_account(db: sqlite3.Connection, _index: int, command: CreateACMEAccount) -> None:
    db.execute("INSERT OR IGNORE INTO acme_account (one, sealed) VALUES (1, ?)", (command.sealed,))


DOMAIN = Domain(tables=TABLES, commands={PutCertificate: _put, CreateACMEAccount: _create_account})


class Certificates:
    """What the state knows about certificates."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> dict[str, bytes]:
        """Sealed chains and keys, by domain."""
        rows = await self._reader.rows("SELECT domain, sealed FROM certificates", ())
        return {row[0]: row[1] for row in rows}

    async def valid(self, now_us: int) -> set[str]:
        """The domains whose certificates have not expired."""
        sql = "SELECT domain FROM certificates WHERE expires_at_us > ?"
        return {row[0] for row in await self._reader.rows(sql, (now_us,))}

    async def fresh(self, issuer: str, now_us: int) -> set[str]:
        """The domains whose certificates are by this issuer and have a third of their life left."""
        rows = await self._reader.rows(
            "SELECT domain FROM certificates"
            " WHERE issuer = ? AND expires_at_us - ? > (expires_at_us - at_us) / 3",
            (issuer, now_us),
        )
        return {row[0] for row in rows}

    async def account(self) -> bytes | None:
        """The sealed ACME account; None: none was needed yet."""
        rows = await self._reader.rows("SELECT sealed FROM acme_account", ())
        return bytes(rows[0][0]) if rows else None
