"""Unties the tokens of accepted invitations from their inviters, and records who has made a token.

Releases up to 0.7.0 passed the lineage of an invitation on to the token that it became.
"""

from __future__ import annotations

import json
import sqlite3
from typing import Final

from hostd.migrations.sql import run_script

_EXTEND: Final = """
ALTER TABLE user_tokens ADD COLUMN issuer TEXT NOT NULL DEFAULT '';
ALTER TABLE user_tokens ADD COLUMN inviters TEXT NOT NULL DEFAULT '[]';
CREATE TABLE spent_nonces (
    id TEXT PRIMARY KEY, claim TEXT NOT NULL, ends_at_us INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
"""
_KEEP_ACCOUNTS_OF_DELETED_USERS: Final = """
DROP TRIGGER ways_in_go_with_user;
CREATE TRIGGER ways_in_go_with_user AFTER DELETE ON users BEGIN
    DELETE FROM invitations WHERE user_id = old.id;
END;
"""
_INVITED: Final = """
SELECT t.id FROM user_tokens t JOIN renewals r ON r.token_id = t.id JOIN lineage l ON l.id = t.id
WHERE t.name = 'laptop' GROUP BY t.id
HAVING max(l.ends_at_us) = 0 AND max(l.role = 'admin') AND NOT max(l.maker = t.user_id)
"""
"""Other tokens have the end of their maker in their lineage, or another name, or no renewal."""
_MAKERS: Final = """
SELECT l.maker, u.name FROM lineage l
LEFT JOIN user_tokens t ON t.id = l.maker JOIN users u ON u.id = coalesce(t.user_id, l.maker)
WHERE l.id = ? ORDER BY l.maker
"""
_TOKENS: Final = "SELECT t.id, u.name FROM user_tokens t JOIN users u ON u.id = t.user_id"


def migrate(db: sqlite3.Connection) -> None:
    """Add the columns and the table, and fill the columns from the lineage."""
    run_script(db, _EXTEND)
    run_script(db, _KEEP_ACCOUNTS_OF_DELETED_USERS)
    invited = {row[0] for row in db.execute(_INVITED)}
    for token, user in db.execute(_TOKENS).fetchall():
        if token in invited:
            inviters = json.dumps(_names_behind(db, token, frozenset()))
            db.execute("UPDATE user_tokens SET inviters = ? WHERE id = ?", (inviters, token))
        elif others := [name for name in _names_behind(db, token, invited) if name != user]:
            db.execute("UPDATE user_tokens SET issuer = ? WHERE id = ?", (others[0], token))
    db.executemany("DELETE FROM lineage WHERE id = ?", [(token,) for token in sorted(invited)])


def _names_behind(db: sqlite3.Connection, token: str, ends: set[str] | frozenset[str]) -> list[str]:
    """Return the users in a token's lineage, the nearest first, and none behind one of ``ends``."""
    names, credentials = [], [token]
    for credential in credentials:
        for maker, name in db.execute(_MAKERS, (credential,)).fetchall():
            names.append(name)
            if maker not in credentials and maker not in ends:
                credentials.append(maker)
    return list(dict.fromkeys(names))
