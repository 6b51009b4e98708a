"""What every command is made of, how a domain describes itself, and how a command is refused.

A *domain* is one subject of the state (images, apps, volumes, …) in one module of this package: its
tables, its commands with what they do to them, and its queries. ``domains.py`` lists them all.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import msgspec

from hostd.errors import Error


class Change(msgspec.Struct, frozen=True, kw_only=True, tag=True, tag_field="kind"):
    """Base of all commands.

    Apply is deterministic, so whatever differs between two hosts or two moments (times, ids, random
    draws) is inside the command, made by its proposer. Commands only grow, with defaults: an old
    log must stay readable. All of them may be repeated: twice leaves what once left.
    """

    at_us: int
    """Wall clock of the proposer."""


Apply = Callable[[sqlite3.Connection, int, Any], object]
"""Does a command: (database inside a transaction, place in the log, command) to what its proposer
learns. Reads only its arguments; decides first and writes then."""


@dataclass(frozen=True, slots=True)
class Domain:
    """One subject of the state."""

    tables: str
    """SQL that makes its tables and indexes; every table is STRICT."""
    commands: Mapping[type[Change], Apply]


class Reject(Exception):
    """The command does not fit the state; nothing was written. Holds the error for the proposer."""

    def __init__(self, error: Error) -> None:
        super().__init__(str(error))
        self.error = error
