"""Selects ended jobs by age, size and state, and works out what purging them would free.

Sizes count as in ``hostctl disk``: one copy, and only against the rest of the same owner's data.
So the answer tells nobody whether a colleague has the same files.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Final, NamedTuple

from msgspec.structs import replace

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

JOBS_AT_ONCE: Final = 500
SELECTED_MAX: Final = 25_000
"""A preview ends after about so many jobs, and the client then asks for the next."""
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


class _Measured(NamedTuple):
    """A job or a task, with the content that a purge would delete."""

    job_id: str
    item: PurgeableJob
    parts: list[JobContent]


@dataclass(frozen=True)
class PurgePreviews:
    """Answers ``hostctl job purge`` before it deletes anything. It is used on the leader."""

    store: Store
    clock: Clock
    images: ImageStore
    lab: LabInventory
    job_controller: JobController

    async def of_owner(self, owner: str, wanted: Selection, after: int) -> PurgePreview:
        """Return the preview for a person's first matching jobs whose numbers follow ``after``."""
        age_us = wanted.older_than_s * 1_000_000
        before_us = self.clock.wall_us() - age_us if age_us else 2**62
        measured: list[_Measured] = []
        while rows := await self.store.jobs.ended_outlines(
            owner, states=wanted.states, before_us=before_us, after=after, limit=JOBS_AT_ONCE
        ):
            if len(measured) >= SELECTED_MAX:
                return replace(await self._preview(measured, wanted), next_after=after)
            measured += await self._measure([Found(row, None) for row in rows], wanted)
            after = rows[-1].number
        return await self._preview(measured, wanted)

    async def of_jobs(self, jobs: Sequence[Found], wanted: Selection) -> PurgePreview:
        """Return the preview for those of some jobs and tasks that match."""
        matching = [each for each in jobs if self._matches(each, wanted)]
        return await self._preview(await self._measure(matching, wanted), wanted)

    async def _preview(self, measured: Sequence[_Measured], wanted: Selection) -> PurgePreview:
        protected = set(await self.store.job_volumes.kept())
        if wanted.part == "all":
            protected.update((await self.job_controller.ready()).dependencies.target_ids)
        chosen = [each for each in measured if each.job_id not in protected]
        freed_bytes = 0
        for owner in {each.item.owner for each in chosen}:
            claims = list((await self.store.owned_content.all(owner)).values())
            own = [each for each in chosen if each.item.owner == owner]
            freed_bytes += await self._freed_bytes(owner, own, claims)
        return PurgePreview(
            items=sorted((each.item for each in chosen), key=lambda item: item.ended_at_us),
            freed_bytes=freed_bytes,
            spared=len(measured) - len(chosen),
        )

    def _matches(self, found: Found, wanted: Selection) -> bool:
        status = found.row.status
        if wanted.states and status.state not in wanted.states:
            return False
        if not status.ended_at_us:
            is_partial = found.position is not None or wanted.part == "earlier_attempts"
            return is_partial and not wanted.older_than_s
        before_us = self.clock.wall_us() - wanted.older_than_s * 1_000_000
        return not wanted.older_than_s or status.ended_at_us < before_us

    async def _measure(self, jobs: Sequence[Found], wanted: Selection) -> list[_Measured]:
        """Return the jobs that are large enough, each with what it would lose."""
        by_job = defaultdict[str, list[JobContent]](list)
        for each in await self.store.owned_content.of_jobs({each.row.id for each in jobs}):
            by_job[each.job_id].append(each)
        await self._have_indexes(each.name for parts in by_job.values() for each in parts)

        @cache
        def size_of(content: frozenset[tuple[str, int]]) -> int:
            return sum(self._blobs(dict(content)).values())

        def measure() -> Iterator[_Measured]:
            for found in paced(jobs):
                is_task = found.position is not None
                deleted = _DELETED["files" if is_task and wanted.part == "all" else wanted.part]
                parts = [
                    each
                    for each in by_job[found.row.id]
                    if each.part in deleted and found.position in (None, each.position)
                ]
                size = size_of(frozenset(_sizes(parts).items()))
                if (parts or wanted.part == "all") and size >= wanted.larger_than_bytes:
                    yield _Measured(found.row.id, _item(found, size), parts)

        return await asyncio.to_thread(list, measure())

    async def _freed_bytes(
        self, owner: str, chosen: Sequence[_Measured], claims: Sequence[Mapping[str, int]]
    ) -> int:
        """Return the size of the deleted blobs that the owner's other content lacks."""
        records, job_ids = self.store.owned_content, {each.job_id for each in chosen}
        deleted = {part for each in chosen for part in each.parts}
        going, content = _sizes(deleted), await records.of_jobs(job_ids)
        elsewhere = await records.in_other_jobs(owner, going, job_ids)
        await self._have_indexes(name for names in claims for name in names)

        def measure() -> int:
            staying = {name: 0 for names in claims for name in names if name not in going}
            staying |= dict.fromkeys(elsewhere, 0)
            staying |= _sizes(each for each in content if each not in deleted)
            blobs, kept = self._blobs(going), self._blobs(staying)
            return sum(size for blob, size in paced(blobs.items()) if blob not in kept)

        return await asyncio.to_thread(measure)

    async def _have_indexes(self, names: Iterable[str]) -> None:
        """Bring the indexes of these images, if this host lacks any."""
        images = {ImageId(name) for name in names if is_image(name)}
        unreadable = await asyncio.to_thread(Inventory(self.images).update, images)
        # A refresh searches the whole state, and would not find what the last one has missed.
        if unreadable - self.lab.unreadable:
            await self.lab.refresh()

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
