"""Deletes the files of a job or of single tasks, once their numbers are safe without them."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from itertools import batched
from typing import Final

from msgspec.structs import replace

from hostd.clock import Clock, scaled
from hostd.control.jobs.job_files import leased_in
from hostd.control.jobs.job_views import Found
from hostd.control.jobs.jobs import refuse_call
from hostd.control.results.files import ResultsFiles
from hostd.control.results.rereading import Rereader
from hostd.control.storage.leases import Leases
from hostd.control.storage.saves import unsaved_of_job, unsaved_text
from hostd.errors import ConflictError
from hostd.fs import FileSystem, ImageStore
from hostd.jobs.controller import JobController
from hostd.jobs.options import parse_array, parse_dependency
from hostd.store import Store
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.purged_tasks import PurgeTaskFiles

TASKS_AT_ONCE: Final = 1_000
READ_WAIT_S: Final = scaled(20.0)


@dataclass(frozen=True)
class FilePurges:
    """Carries out ``hostctl job purge --files``. It is used on the leader."""

    store: Store
    clock: Clock
    images: ImageStore
    fs: FileSystem
    job_controller: JobController
    rereader: Rereader

    async def purge(self, found: Found, who: str) -> list[str]:
        """Delete the files of all attempts, and return notes for the user.

        Raises:
            ConflictError: it is open or kept, or its files are still needed or being saved.
        """
        row, position = found
        refuse_call(found, "purge --files")
        if row.terms.is_as_user:
            raise ConflictError(
                f"{found.title} came from sbatch, so its files are in {row.program.directory}",
                hint="delete them there",
            )
        if unsaved := await unsaved_of_job(self.store, row.id, position):
            raise ConflictError(unsaved_text(unsaved), hint="purge it when they are saved")
        await self._finish_results(found)
        await self._refuse_awaited(found)
        now_us = self.clock.wall_us()
        command = PurgeTaskFiles(
            at_us=now_us, job_id=row.id, position=position, user=who or "an admin"
        )
        while isinstance(first := await self.store.propose(command), int):
            command = replace(command, first=first)
        await Leases(self.store, self.clock).revoke(
            row.id, lambda content: position is None or position in leased_in(content)
        )
        notes = ["its files are deleted; its numbers and its log stay"]
        if await self.store.live_volumes.of_job(row.id):
            notes.append("its shared directory stays until the whole job is purged")
        return notes

    async def _refuse_awaited(self, found: Found) -> None:
        for job in (await self.job_controller.catch_up()).without_inputs:
            for each in parse_dependency(job.dependency).conditions:
                overlaps = found.position is None or each.position in (None, found.position)
                if each.job_id == found.row.id and overlaps:
                    raise ConflictError(
                        f"job {job.id} waits for the files of {found.title}",
                        hint="wait until that job has started, or cancel it",
                    )

    async def _begun_attempts(self, found: Found) -> AsyncIterator[JobAttemptRow]:
        """Yield the attempts whose commands have started, without holding all of a large array."""
        row, position = found
        indexes = parse_array(row.terms.array).indexes if position is None else [position]
        for part in batched(indexes, TASKS_AT_ONCE, strict=False):
            for each in await self.store.jobs.attempts(row.id, part[0], last=part[-1], limit=-1):
                if each.may_have_run:
                    yield each

    async def _finish_results(self, found: Found) -> None:
        """Read the metrics that a host has left unread, while their files still exist."""
        row, readings = found.row, []
        files = ResultsFiles(self.fs, self.images, READ_WAIT_S)
        try:
            async with asyncio.timeout(READ_WAIT_S) as limit:
                async for attempt in self._begun_attempts(found):
                    # A large array takes longer than the limit, which is for a lack of progress.
                    limit.reschedule(asyncio.get_running_loop().time() + READ_WAIT_S)
                    image = await self.store.attempt_results.of(attempt.container_id)
                    results = (await files.of_saved(image)).head.outline
                    if (reading := await self.rereader.request(row, attempt, results)) is not None:
                        readings.append(reading)
                for reading in readings:
                    await reading.ended.wait()
            problem = next((each.problem for each in readings if each.problem), "")
        except TimeoutError:
            problem = "hostd is still reading them"
        if problem:
            raise ConflictError(
                f"the numbers of {found.title} would be lost with its files: {problem}",
                hint=f"try again in a minute; hostctl job purge {row.id} deletes the whole job",
            )
