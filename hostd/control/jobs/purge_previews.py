"""Selects ended jobs by age, size and state, and works out what purging them would free.

Sizes count as in ``hostctl disk``: one copy, and only against the rest of the same owner's data.
So the answer tells nobody whether a colleague has the same files.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from hostd.clock import Clock
from hostd.control.jobs.job_views import Found
from hostd.fs import ImageStore
from hostd.fs.reclaim.inventory import Inventory
from hostd.fs.reclaim.partitions import PARTITIONS, is_image, paced
from hostd.ids import ImageId
from hostd.jobs.controller import JobController
from hostd.model.job_purges import PurgeableJob, PurgedPart, PurgePreview
from hostd.peer.storage.lab_inventory import LabInventory
from hostd.store import Store
from hostd.store.files.job_content import JobContent

_DELETED: Final[dict[PurgedPart, tuple[PurgedPart, ...]]] = {
    "all": ("all", "files", "earlier_attempts"),
    "files": ("files", "earlier_attempts"),
    "earlier_attempts": ("earlier_attempts",),
}


@dataclass(frozen=True, kw_only=True)
class Selection:
    """The conditions that a job must all meet."""

    part: PurgedPart = "all"
    older_than_s: int = 0
    larger_than_bytes: int = 0
    states: Sequence[str] = ()
    """Empty means any."""


@dataclass(frozen=True)
class PurgePreviews:
    """Answers ``hostctl job purge`` before it deletes anything. It is used on the leader."""

    store: Store
    clock: Clock
    images: ImageStore
    lab: LabInventory
    job_controller: JobController

    async def of_owner(self, owner: str, wanted: Selection) -> PurgePreview:
        """Return the preview for those of a person's ended jobs that match."""
        rows = await self.store.jobs.ended_outlines(owner)
        return await self.of_jobs([Found(row, None) for row in rows], wanted)

    async def of_jobs(self, jobs: Sequence[Found], wanted: Selection) -> PurgePreview:
        """Return the preview for those of some jobs and tasks that match."""
        matching = [each for each in jobs if self._matches(each, wanted)]
        await self.lab.refresh()  # It brings the indexes that this host lacks.
        protected = set(await self.store.job_volumes.kept())
        if wanted.part == "all":
            protected.update((await self.job_controller.ready()).dependencies.target_ids)
        owned = await self.store.owned_content.all()
        items: list[PurgeableJob] = []
        freed_bytes = spared = 0
        for owner in {each.row.owner for each in matching}:
            content = await self.store.owned_content.of_jobs(owner)
            own = [each for each in matching if each.row.owner == owner]
            deleted: set[JobContent] = set()
            for found, parts, size in await asyncio.to_thread(self._measure, own, content, wanted):
                if found.row.id in protected:
                    spared += 1
                else:
                    deleted.update(parts)
                    items.append(_item(found, size))
            claims = [names for (*_, holder), names in owned.items() if holder == owner]
            freed_bytes += await asyncio.to_thread(self._freed_bytes, deleted, content, claims)
        items.sort(key=lambda each: each.ended_at_us)
        return PurgePreview(items=items, freed_bytes=freed_bytes, spared=spared)

    def _matches(self, found: Found, wanted: Selection) -> bool:
        status = found.row.status
        if wanted.states and status.state not in wanted.states:
            return False
        if not status.ended_at_us:
            is_partial = found.position is not None or wanted.part == "earlier_attempts"
            return is_partial and not wanted.older_than_s
        before_us = self.clock.wall_us() - wanted.older_than_s * 1_000_000
        return not wanted.older_than_s or status.ended_at_us < before_us

    def _measure(
        self, jobs: Sequence[Found], content: Sequence[JobContent], wanted: Selection
    ) -> list[tuple[Found, list[JobContent], int]]:
        """Return the jobs that are large enough, each with what it would lose and its size."""
        by_job = defaultdict[str, list[JobContent]](list)
        for each in content:
            by_job[each.job_id].append(each)
        measured = []
        for found in paced(jobs):
            is_task = found.position is not None
            deleted = _DELETED["files" if is_task and wanted.part == "all" else wanted.part]
            parts = [
                each
                for each in by_job[found.row.id]
                if each.part in deleted and found.position in (None, each.position)
            ]
            size = sum(self._blobs(_sizes(parts)).values())
            if (parts or wanted.part == "all") and size >= wanted.larger_than_bytes:
                measured.append((found, parts, size))
        return measured

    def _freed_bytes(
        self,
        deleted: set[JobContent],
        content: Sequence[JobContent],
        claims: Sequence[Mapping[str, int]],
    ) -> int:
        """Return the size of the deleted blobs that the owner's other content lacks. Blocks."""
        going = _sizes(deleted)
        staying = {name: 0 for names in claims for name in names if name not in going}
        staying |= _sizes(each for each in content if each not in deleted)
        blobs, kept = self._blobs(going), self._blobs(staying)
        return sum(size for blob, size in paced(blobs.items()) if blob not in kept)

    def _blobs(self, content: Mapping[str, int]) -> dict[str, int]:
        """Return the distinct blobs of some images and single blobs, with their sizes. Blocks."""
        inventory = Inventory(self.images)
        inventory.update({ImageId(name) for name in content if is_image(name)})
        found = {name: size for name, size in content.items() if not is_image(name)}
        for number in range(PARTITIONS):
            found.update(inventory.partition(number).items())
        return found


def _sizes(content: Iterable[JobContent]) -> dict[str, int]:
    return {each.name: each.size_bytes for each in content}


def _item(found: Found, size_bytes: int) -> PurgeableJob:
    row = found.row
    return PurgeableJob(
        id=found.id,
        name=row.name,
        owner=row.owner,
        state=row.status.state,
        ended_at_us=row.status.ended_at_us,
        size_bytes=size_bytes,
    )
