"""Gives the inputs of a job their files, between the end of its dependency and its start.

Only an index is written, which names the blobs of the earlier job. To the scheduler and the hosts
an input is a volume like any other, so it is fetched ahead, recorded, compared and replayed.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from hostd.clock import Clock, scaled
from hostd.control.jobs.job_files import JobFiles
from hostd.control.jobs.job_views import resolve_job
from hostd.control.results.file_tree import tree_of
from hostd.control.storage.saves import lacks_last_files, unsaved_of_job, unsaved_text
from hostd.errors import ConflictError, Error, NotFoundError
from hostd.fs import ImageStore, Tree
from hostd.fs.versions.patching import save_with_pieces
from hostd.jobs.controller import JobController
from hostd.jobs.job import Job
from hostd.jobs.open_jobs import OpenJobs
from hostd.model import ImageConfig
from hostd.peer.storage.copies import Copies
from hostd.shared.backoff import backoff_s
from hostd.shared.names import is_same_person
from hostd.store import Store
from hostd.store.pipelines.pipeline_jobs import FillInput
from hostd.store.work.job_records import JobRow

AT_ONCE = 4
TRIES, PAUSE_S, PAUSE_S_MAX = 15, scaled(1.0), scaled(60.0)
"""A host with the files has about ten minutes to come back, or to save them."""


@dataclass(frozen=True)
class JobInputs:
    """The leader's loop that fills inputs. A new leader finds those that are still empty."""

    store: Store
    clock: Clock
    images: ImageStore
    copies: Copies
    job_controller: JobController
    job_files: JobFiles

    async def run(self) -> None:
        """Fill the inputs of each job whose dependency is met, until cancelled."""
        turns = asyncio.Semaphore(AT_ONCE)
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self.job_controller.has_due_inputs.wait()
                self.job_controller.has_due_inputs.clear()
                if (jobs := self.job_controller.current) is not None:
                    while jobs.due_inputs:
                        tasks.create_task(self._prepare(jobs, jobs.due_inputs.popleft(), turns))

    async def _prepare(self, jobs: OpenJobs, job: Job, turns: asyncio.Semaphore) -> None:
        problem = ""
        for tried in range(1, TRIES + 1):
            try:
                async with turns:
                    await self._fill(job.id)
            except (Error, OSError) as error:
                problem = str(error)
                if isinstance(error, NotFoundError) or job.has_ended or jobs.is_closed:
                    break
                await asyncio.sleep(backoff_s(tried, PAUSE_S, PAUSE_S_MAX))
            else:
                problem = ""
                break
        jobs.inputs_filled(job, problem)

    async def _fill(self, job_id: str) -> None:
        row = (await resolve_job(self.store, job_id)).row
        program = row.program
        volumes = program.input_volumes()
        for each in program.inputs:
            if await self.store.volumes.latest(volumes[each.path]) is not None:
                continue
            source, index = await resolve_job(self.store, each.job)
            if lacks_last_files(unsaved := await unsaved_of_job(self.store, source.id, index)):
                raise ConflictError(unsaved_text(unsaved))
            is_own = is_same_person(source.owner, row.owner)
            entries = await self.job_files.entries(source, index, with_ignored=is_own)
            if is_own:
                entries += await self.job_files.entries_elsewhere(source, index)
            tree = Tree(await asyncio.to_thread(tree_of, source, index, entries))
            image = await asyncio.to_thread(save_with_pieces, self.images, tree, ImageConfig())
            await self.copies.secure(images=[image])
            manifest = self.images.manifest(image)
            await self.store.propose(
                FillInput(
                    at_us=self.clock.wall_us(),
                    volume_id=volumes[each.path],
                    image_id=image,
                    entries=manifest.entries,
                    size_bytes=manifest.size_bytes,
                )
            )


async def outdated_inputs(store: Store, row: JobRow) -> list[str]:
    """Return a note for each input whose job has run again since its files were taken."""
    notes, volumes = [], row.program.input_volumes()
    for each in row.program.inputs if volumes else ():
        taken = await store.volumes.latest(volumes[each.path])
        source = await store.jobs.get(each.job.partition("_")[0])
        actions = await store.job_actions.of([source.id]) if source else []
        if taken and any(e.code == "rerun" and e.at_us > taken.at_us for e in actions):
            notes.append(
                f"job {each.name} has run again, but {each.path} keeps the files that this job"
                " began with; submit a new job to read the new ones"
            )
    return notes
