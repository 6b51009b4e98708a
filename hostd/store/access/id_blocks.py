"""Gives each Unix account a block of subordinate ids, which is the same on all hosts.

A block is never given again, because files with its ids may lie anywhere.
"""

from __future__ import annotations

import sqlite3

from hostd.errors import ResourceExhaustedError
from hostd.store.change import Change, Domain, Reject

TABLES = """
CREATE TABLE id_blocks (
    uid    INTEGER PRIMARY KEY,      -- of the Unix account
    block  INTEGER NOT NULL UNIQUE   -- counts from 0
) STRICT;
"""


class ClaimIdBlock(Change, frozen=True, kw_only=True):
    """Answers an account's block. A new one is the first free one from ``uid % blocks`` on."""

    uid: int
    blocks: int


def _claim(db: sqlite3.Connection, _index: int, command: ClaimIdBlock) -> int:
    given: dict[int, int] = dict(db.execute("SELECT uid, block FROM id_blocks"))
    if command.uid in given:
        return given[command.uid]
    taken = set(given.values())
    for step in range(command.blocks):
        if (block := (command.uid + step) % command.blocks) not in taken:
            db.execute("INSERT INTO id_blocks VALUES (?, ?)", (command.uid, block))
            return block
    raise Reject(
        ResourceExhaustedError(
            f"{command.blocks:,} Unix accounts have had workspaces with host directories already",
            hint="create the workspace without --host-dir, and use a volume",
        )
    )


DOMAIN = Domain(tables=TABLES, commands={ClaimIdBlock: _claim})
