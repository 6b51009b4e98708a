"""Traces: which files of an image the first start of a function read, in order.

Another host fetches them before they are asked for, and this one warms a cold page cache with them.
They are hints: a lost or old one costs time, never a wrong answer.
"""

from __future__ import annotations

import sqlite3
from dataclasses import dataclass

import msgspec

from hostd.ids import ImageId
from hostd.store.change import Change, Domain
from hostd.store.reading import Reader

TRACES_PER_IMAGE_MAX = 64
"""The oldest ones of an image go first."""
RELATED_MAX = 3
"""A host fetches the index of another image for each related trace."""
SHORT_TRACE_BYTES = 2_000
"""Such a trace has under 300 files. It must not displace the trace of a large import."""

TABLES = """
CREATE TABLE traces (
    image_id  TEXT NOT NULL,           -- im-…, the image whose files were read
    function  TEXT NOT NULL,           -- the function that started, as its app names it
    reads     TEXT NOT NULL,           -- JSON list of node numbers in the image's index, in order
    at_us     INTEGER NOT NULL,        -- when it was recorded
    PRIMARY KEY (image_id, function)
) STRICT, WITHOUT ROWID;
"""


class RecordTrace(Change, frozen=True, kw_only=True):
    """The start of a function read these files. A later trace replaces the earlier one."""

    image_id: ImageId
    function: str
    reads: tuple[int, ...]


def _record_trace(db: sqlite3.Connection, _index: int, command: RecordTrace) -> object:
    reads = msgspec.json.encode(command.reads).decode()
    db.execute(
        "INSERT INTO traces (image_id, function, reads, at_us) VALUES (?, ?, ?, ?)"
        " ON CONFLICT (image_id, function) DO UPDATE SET reads = excluded.reads,"
        " at_us = excluded.at_us",
        (command.image_id, command.function, reads, command.at_us),
    )
    db.execute(
        "DELETE FROM traces WHERE image_id = ?1 AND function NOT IN (SELECT function FROM traces"
        " WHERE image_id = ?1 ORDER BY at_us DESC, function LIMIT ?2)",
        (command.image_id, TRACES_PER_IMAGE_MAX),
    )
    # Images are deleted by another module's command: what it left goes with the next trace.
    db.execute(
        "DELETE FROM traces WHERE image_id != ? AND image_id NOT IN (SELECT id FROM images)",
        (command.image_id,),
    )
    return None


DOMAIN = Domain(tables=TABLES, commands={RecordTrace: _record_trace})


@dataclass(frozen=True, slots=True, kw_only=True)
class TraceRow:
    """What a function's start read; columns as in ``TABLES``."""

    function: str
    reads: tuple[int, ...]
    at_us: int


class Traces:
    """What the state knows about traces."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def of(self, image_id: ImageId) -> list[TraceRow]:
        """The traces of an image, newest first."""
        rows = await self._reader.rows(
            "SELECT function, reads, at_us FROM traces WHERE image_id = ?"
            " ORDER BY at_us DESC, function",
            (image_id,),
        )
        return [
            TraceRow(
                function=row[0],
                reads=msgspec.json.decode(row[1], type=tuple[int, ...]),
                at_us=row[2],
            )
            for row in rows
        ]

    async def related(
        self, image_id: ImageId, function: str, *, any_name: bool
    ) -> list[tuple[ImageId, tuple[int, ...]]]:
        """Return the newest other traces with their images. Those of the same name come first."""
        rows = await self._reader.rows(
            "SELECT image_id, reads FROM traces WHERE (image_id, function) != (?, ?)"
            " AND (? OR function = ?)"
            " ORDER BY function = ? DESC, length(reads) < ?, at_us DESC LIMIT ?",
            (image_id, function, any_name, function, function, SHORT_TRACE_BYTES, RELATED_MAX),
        )
        return [(row[0], msgspec.json.decode(row[1], type=tuple[int, ...])) for row in rows]
