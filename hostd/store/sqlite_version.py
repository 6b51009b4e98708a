"""Whether the SQLite that this Python has can hold the state."""

from __future__ import annotations

import sqlite3

from hostd.errors import ConfigError

SQLITE_MIN = (3, 37)
"""STRICT tables."""


def require_sqlite() -> str:
    """The version of SQLite.

    Raises:
        ConfigError: it is too old.
    """
    if sqlite3.sqlite_version_info < SQLITE_MIN:
        raise ConfigError(
            f"this Python has SQLite {sqlite3.sqlite_version},"
            f" hostd needs {'.'.join(map(str, SQLITE_MIN))} or newer",
            hint="install hostd from a bundle, which has its own Python and SQLite",
        )
    return sqlite3.sqlite_version
