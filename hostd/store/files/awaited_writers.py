"""Tells which of a volume's writers other work waits for, by what the state knows of their work."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final, NamedTuple

import msgspec

from hostd.ids import HostId
from hostd.store.reading import Reader

_WRITERS: Final = """
SELECT w.container_id, w.volume_id, w.host_id, w.title, coalesce(a.job_id, ''),
    w.state = 'open' AND a.stop IS NOT NULL,
    w.state = 'ended' OR w.state = 'open' AND a.job_id IS NOT NULL AND (
        a.stop IS NOT NULL OR w.container_id NOT IN (SELECT container_id FROM workspaces)
    )
FROM volume_writers w LEFT JOIN job_attempts a USING (container_id)
"""
_GIVEN_UP: Final = """
SELECT container_id FROM unsaved_directories u LEFT JOIN job_attempts a USING (container_id)
WHERE json_extract(u.state, '$.is_lasting') OR a.outcome = 'lost' OR EXISTS (
    SELECT 1 FROM job_actions c
    WHERE c.job_id = a.job_id AND c.position IN (a.position, -1) AND c.code = 'cancelled'
    AND c.at_us > json_extract(u.state, '$.since_us')
)
"""


class Writer(NamedTuple):
    """One container that can write to one volume."""

    container_id: str
    volume_id: str
    host_id: HostId
    title: str
    job_id: str
    """Other lasting work has its container's id here, and a function has nothing."""
    is_stopping: bool
    """The leader has ordered it to stop."""
    may_have_ended: bool
    """Others must assume so while its host is silent. A workspace or a function's container ends
    only on an order, and work that was given up commits nothing."""


class AwaitedWriters:
    """Joins ``volume_writers`` and ``unsaved_directories`` with the writers' work."""

    def __init__(self, reader: Reader) -> None:
        self._reader = reader

    async def all(self) -> list[Writer]:
        """Return the writers of all volumes."""
        return list(map(Writer._make, await self._reader.rows(_WRITERS)))

    async def of_volumes(self, volume_ids: Collection[str]) -> list[Writer]:
        """Return the writers of these volumes."""
        sql = f"{_WRITERS} WHERE w.volume_id IN (SELECT value FROM json_each(?))"  # noqa: S608
        rows = await self._reader.rows(sql, (msgspec.json.encode(list(volume_ids)).decode(),))
        return list(map(Writer._make, rows))

    async def given_up(self) -> set[str]:
        """Return the containers for whose unsaved files nobody waits.

        Those files can never be committed, or their work was lost, or a person has cancelled it
        although its commit had failed.
        """
        return {row[0] for row in await self._reader.rows(_GIVEN_UP)}
