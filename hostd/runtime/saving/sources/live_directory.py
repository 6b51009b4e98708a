"""A live volume, or a job's shared directory, whose writers have all ended.

Its durable record is the claims that the state keeps until a save has followed their end.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from hostd.model.saves import SaveSubject
from hostd.runtime.saving.source import Source
from hostd.store import Store
from hostd.store.files.live_volumes import LiveRow


class LiveSource(Source):
    """Saves the directory in the same way as while it has writers."""

    def __init__(self, store: Store, row: LiveRow, save: Callable[[], Awaitable[object]]) -> None:
        self.subject = SaveSubject(key=row.directory_name, kind="live", id=row.id, title=row.title)
        self._store = store
        self._save = save

    async def save(self) -> None:
        """Make a version, unless the volume was deleted or has moved by force."""
        row = await self._store.live_volumes.get(self.subject.id)
        if row is not None and row.name and row.directory_name == self.subject.key:
            await self._save()
