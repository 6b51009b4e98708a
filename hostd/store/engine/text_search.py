"""A full-text index in memory, by SQLite's FTS5. It is no part of the replicated state."""

from __future__ import annotations

import sqlite3
import threading
from collections.abc import Iterable, Sequence
from typing import NamedTuple

EXCERPT_WORDS = 40
_TABLE = (
    "CREATE VIRTUAL TABLE texts USING fts5(heading, title, body, tokenize = 'porter unicode61')"
)
_WEIGHTS = "6.0, 4.0, 1.0"
"""A word counts so much in a text's heading, in its page's title, and in its body."""


class Match(NamedTuple):
    """A text that has the words, in any of their English forms."""

    position: int
    """The position of the text in the index, counted from 0."""
    relevance: float
    """The text's BM25 score, which is higher for a better match."""
    excerpt: str


class TextIndex:
    """Texts that never change, each with a heading, its page's title and a body. Methods block."""

    def __init__(self, texts: Iterable[tuple[str, str, str]]) -> None:
        self._lock = threading.Lock()
        self._db = sqlite3.connect(":memory:", check_same_thread=False, autocommit=True)
        self._db.execute(_TABLE)
        self._db.executemany("INSERT INTO texts VALUES (?, ?, ?)", texts)

    def search(self, words: Sequence[str], *, needs_all: bool, limit: int) -> list[Match]:
        """Return the texts with all of the words or with any of them, the best first."""
        quoted = ('"' + word.replace('"', '""') + '"' for word in words)
        sql = (
            f"SELECT rowid - 1, -bm25(texts, {_WEIGHTS}) AS relevance,"  # noqa: S608 - constants
            f" snippet(texts, 2, '', '', '…', {EXCERPT_WORDS})"
            " FROM texts WHERE texts MATCH ? ORDER BY relevance DESC LIMIT ?"
        )
        with self._lock:
            rows = self._db.execute(sql, ((" AND " if needs_all else " OR ").join(quoted), limit))
            return list(map(Match._make, rows))

    def close(self) -> None:
        """Free the index."""
        self._db.close()
