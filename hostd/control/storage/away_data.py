"""Keeps work in the queue while some of its data is only on holders that do not answer.

The leader's count of copies says which content no answering holder has. Work that starts before a
count has noticed waits in its reads instead (``runtime/read_guard.py``).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from typing import Final

from hostd.control.storage.copy_reports import CopyReports
from hostd.errors import Error
from hostd.fs.fetching.away import not_answering
from hostd.fs.versions.census import Census
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.peer.storage.counting import Count
from hostd.scheduler.loop import Allocator
from hostd.scheduler.request import AllocationRequest, VolumeUse
from hostd.store import Store

log = get_logger(__name__)

WATCH_S: Final = 0.25
CHECKING: Final = "hostd checks whether its data can be read"


class AwayData:
    """Tells the allocator which requests must wait for their data. It runs on the leader."""

    def __init__(self, store: Store, allocator: Allocator, reports: CopyReports) -> None:
        self._store = store
        self._allocator = allocator
        self._reports = reports
        self._count: Count | None = None
        self._absent: set[str] = set()
        """The blobs and manifests that only a holder which is away can have."""
        self._census = Census(reports.holders.here.local.images, lambda e: e not in self._absent)
        self._is_away: dict[tuple[str, str], bool] = {}
        """Each key names an image and a directory in it."""
        self._reasons: dict[str, str] = {}
        """Each checked request has an entry under its id, which is empty if nothing is away."""
        self._has_unchecked = asyncio.Event()

    async def run(self) -> None:
        """Follow the counts and the queue until cancelled."""
        try:
            while True:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(WATCH_S):
                        await self._has_unchecked.wait()
                self._has_unchecked.clear()
                try:
                    await self._update()
                except (Error, OSError) as error:
                    log.warning("the data of queued work is not checked", why=str(error))
                    self._count = None
                    self._allocator.set_data_away(None)
        finally:
            self._allocator.set_data_away(None)

    def _reason_of(self, request: AllocationRequest) -> str:
        if request.id not in self._reasons:
            self._has_unchecked.set()
        return self._reasons.get(request.id, CHECKING)

    async def _update(self) -> None:
        count = self._reports.counter.last
        if count is None:
            return
        is_new = count is not self._count
        if is_new:
            await self._take(count)
        if not self._absent:
            return
        queue = self._allocator.queue
        self._reasons = {key: why for key, why in self._reasons.items() if queue.get(key)}
        requests = [each for each in queue if is_new or each.id not in self._reasons]
        away = not_answering(self._reports.away_holders(count))
        for request in requests:
            what = await self._first_away(request)
            self._reasons[request.id] = what and f"{what} cannot be read while {away}"
        if is_new or requests:
            self._allocator.set_data_away(self._reason_of)

    async def _take(self, count: Count) -> None:
        absent: set[str] = set()
        if self._reports.away_holders(count):
            absent = await self._reports.unreadable(count)
        self._count = count
        self._is_away.clear()
        if absent != self._absent:
            self._absent = absent
            self._census.forget()
            if not absent:
                self._reasons.clear()
                self._allocator.set_data_away(None)

    async def _first_away(self, request: AllocationRequest) -> str:
        """Return the name of a part of a request's data that is away, or an empty string."""
        store = self._store
        for volume_id, directory in request.volumes or map(VolumeUse, request.volume_ids):
            if volume_id in self._allocator.live_volumes:
                continue  # Its files lie in a directory of its host.
            version = await store.volumes.latest(volume_id)
            if version is not None and await self._lacks(version.image_id, directory):
                volume = await store.objects.find(volume_id)
                return f"volume {volume.name if volume is not None else volume_id}"
        if request.image and await self._lacks(request.image):
            return "its image"
        for image in request.saved_files:
            if await self._lacks(image):
                return "its saved files"
        job_id = request.id.partition("_")[0]  # A task with terms of its own waits apart.
        job = await store.jobs.get(job_id) if request.kind == "job" else None
        if job is not None:
            tasks = await store.jobs.tasks([job.id])
            saved = [each.files for each in tasks if each.files and each.status.state == "queued"]
            for layer in (*job.layers, *saved):
                if await self._lacks(layer):
                    return "its files"
        return ""

    async def _lacks(self, image: str, directory: str = "") -> bool:
        if image in self._absent:
            return True
        if (image, directory) not in self._is_away:
            try:
                lacking = await asyncio.to_thread(
                    self._census.lacking, ImageId(image), below=os.fsencode(directory)
                )
            except Error:  # It is newer than the count, which fetches the indexes.
                return False
            self._is_away[image, directory] = bool(lacking)
        return self._is_away[image, directory]
