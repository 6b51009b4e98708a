"""Builds the images that queued jobs wait for, and builds one again if the lab has lost it.

``OpenJobs`` keeps a job with a recipe out of the scheduler's queue until this loop has seen to its
image: after the submission, and whenever a host may have taken the only copy with it. The image
enters the state as a revision of the job, so a new leader finds the jobs that still have none.
"""

from __future__ import annotations

import asyncio
import math
import time
from contextlib import suppress
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from msgspec.structs import replace

from hostd.build import Build, Builder
from hostd.build.replication import Availability
from hostd.build.service import ABANDONED_S
from hostd.clock import Clock, scaled
from hostd.control.images.build_targets import BuildTargets
from hostd.control.jobs.build_logs import BuildLog, BuildLogs
from hostd.control.jobs.job_recipes import StoredRecipe
from hostd.control.jobs.job_updates import JobUpdates
from hostd.control.jobs.job_views import resolve_job
from hostd.control.jobs.jobs import Jobs
from hostd.control.jobs.recipe_build import RecipeBuild
from hostd.errors import (
    BlobMissingError,
    CancelledError,
    ConnectionError,
    DaemonStoppedError,
    Error,
    InvalidError,
    TimeoutError,
    unforeseen,
)
from hostd.fs.fetching.away import HolderAwayError
from hostd.ids import ImageId
from hostd.jobs.controller import JobController
from hostd.jobs.job import Job
from hostd.jobs.open_jobs import ImageWait, OpenJobs
from hostd.jobs.waiting import request_for
from hostd.log import get_logger
from hostd.model.job_builds import JobBuildEvent
from hostd.runtime.attachments import Attachments
from hostd.shared.backoff import backoff_s
from hostd.store import Store
from hostd.store.work.job_actions import Revision
from hostd.store.work.job_records import JobRow

log = get_logger(__name__)

WATCH_S = 0.25
TRIES, PAUSE_S, PAUSE_S_MAX = 8, scaled(1.0), scaled(30.0)
"""A build that fails because hosts or the leader do not answer is tried for some minutes."""
AWAY_S = scaled(60.0)
"""An image is built again when its holder has been silent for so long. A restart is quicker."""
SEARCH_EVERY_S = scaled(3.0)
REASON_CHARS_MAX = 400
_PASSING = (ConnectionError, DaemonStoppedError, HolderAwayError, TimeoutError)


@dataclass(eq=False)
class _Work:
    """One job's wait for its image."""

    jobs: OpenJobs
    job: Job
    wait: ImageWait
    log: BuildLog
    builds: RecipeBuild | None = None

    @property
    def is_wanted(self) -> bool:
        return not (self.jobs.is_closed or self.wait.is_dropped)


@dataclass(eq=False)
class _Search:
    """The latest search for an image, for as long as a job waits for one."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    began_s: float = -math.inf
    found: Availability = Availability.WHOLE


@dataclass(frozen=True)
class JobImages:
    """The leader's loop that gives jobs their images."""

    store: Store
    clock: Clock
    attachments: Attachments
    builder: Builder
    job_controller: JobController
    jobs: Jobs
    job_updates: JobUpdates
    build_logs: BuildLogs
    build_targets: BuildTargets
    _searches: WeakValueDictionary[ImageId, _Search] = field(default_factory=WeakValueDictionary)

    async def run(self) -> None:
        """See to the image of each job that asks for it, until cancelled."""
        await self.builder.begun.wait()
        async with asyncio.TaskGroup() as tasks:
            while True:
                await self.job_controller.has_due_images.wait()
                self.job_controller.has_due_images.clear()
                jobs = self.job_controller.current
                while jobs is not None and jobs.due_images:
                    job, wait = jobs.due_images.popleft()
                    # Nobody follows the log of a second build, which has its own id.
                    events = BuildLog() if job.terms.image_id else self.build_logs.begin(job.id)
                    tasks.create_task(self._supervise(_Work(jobs, job, wait, events)))

    async def _supervise(self, work: _Work) -> None:
        """Provide an image for as long as its job wants it, and end the log in any case."""
        try:
            async with asyncio.TaskGroup() as tasks:
                task = tasks.create_task(self._provide(work))
                lacks_agent = await self._watch(work, task)
                task.cancel()
            if lacks_agent:
                await self._fail(work, _without_agent())
            if task.cancelled():
                await self._abandon(work)
        finally:
            work.log.interrupt()

    async def _watch(self, work: _Work, task: asyncio.Task[None]) -> bool:
        """Wait until a task is done or of no use; return whether it lacks its SSH agent."""
        lent_at_s = time.monotonic()
        while work.is_wanted and not task.done():
            if work.log.agent_readers or not (work.builds and work.builds.needs_agent_now):
                lent_at_s = time.monotonic()
            elif time.monotonic() - lent_at_s > ABANDONED_S:
                return True
            await asyncio.wait([task], timeout=WATCH_S)
        return False

    async def _abandon(self, work: _Work) -> None:
        """Stop the build of a job that has ended. Under a new epoch, the job joins it again."""
        job = work.job
        if work.jobs.is_closed:
            return
        work.log.fail(CancelledError(f"job {job.name} {job.status.reason}"))
        if work.builds is not None and work.builds.last is not None:
            await work.builds.last.cancel_if_unread(f"job {job.id} has ended")

    async def _provide(self, work: _Work) -> None:
        for tried in range(1, TRIES + 1):
            try:
                if work.job.terms.image_id:
                    await self._restore(work)
                else:
                    await self._build_first(work)
                return
            except Error as error:
                problem = error
            except Exception as error:  # One job's bug must not end the builds of the others.
                log.exception("the image of a job failed by a bug", job=work.job.id)
                problem = unforeseen(error, f"{type(error).__name__}: {error}")
            if not isinstance(problem, _PASSING) or tried == TRIES:
                await self._fail(work, problem)
                return
            await asyncio.sleep(backoff_s(tried, PAUSE_S, PAUSE_S_MAX))

    async def _fail(self, work: _Work, error: Error) -> None:
        """Fail what waits of a job, and tell its followers once the state has that."""
        text = error.text.partition("\n")[0][:REASON_CHARS_MAX]
        last = work.builds.last if work.builds is not None else None
        has_failed = last is not None and last.image_id is None
        if last is not None and last.summary.info.state == "failed":
            text += f"; hostctl logs {last.id} shows the build"
        elif error.hint:
            text += f"; {error.hint}"
        if lost := work.job.terms.image_id:
            text = f"its image {lost} is lost, and cannot be built again: {text}"
        elif has_failed:
            text = f"its image could not be built: {text}"
        if work.jobs.is_closed:
            return
        work.jobs.image_failed(work.job, work.wait, f"could not be started: {text}")
        with suppress(Error):  # The next epoch builds again, and the followers ask again.
            await self.job_controller.written()
            work.log.fail(error)

    async def _build_first(self, work: _Work) -> None:
        stored = await self.jobs.recipes.load(work.job.terms.recipe)
        image = await self._build(work, stored)
        async with self.job_updates.lock(work.job.id):
            row = (await resolve_job(self.store, work.job.id)).row
            command, notes = await self.jobs.with_built_image(row, stored, image)
            whole = row._replace(
                terms=command.terms, program=command.program, layers=command.layers
            )
            await self._revise(work, whole)
        work.log.add(JobBuildEvent(is_last=True, notes=notes))

    async def _restore(self, work: _Work) -> None:
        """Let a job go on if its image can be read, and else with one that is built again."""
        image, since_s, may_build = ImageId(work.job.terms.image_id), time.monotonic(), True
        while (found := await self._search(image)) is not Availability.WHOLE:
            if work.job.terms.image_id != image:  # Its owner has given it another.
                break
            if found is Availability.LOST:
                return await self._build_again(work, image)
            if may_build and time.monotonic() - since_s > AWAY_S:
                try:
                    return await self._build_again(work, image)
                except Error as error:  # The job need not fail while the holder may come back.
                    log.warning("an absent image is not built again", image=image, why=error.text)
                    may_build, work.builds = False, None
            work.wait.reason = "its image cannot be read while a host that has it does not answer"
            await asyncio.sleep(SEARCH_EVERY_S)
        work.jobs.image_ready(work.job, work.wait)
        return None

    async def _search(self, image: ImageId) -> Availability:
        """Search the lab for an image, once for all jobs that ask at the same time."""
        asked_s = time.monotonic()
        search = self._searches.setdefault(image, _Search())
        async with search.lock:
            if search.began_s < asked_s:
                began_s = time.monotonic()
                search.found = await self.builder.replication.availability(image)
                search.began_s = began_s
            return search.found

    async def _build_again(self, work: _Work, lost: ImageId) -> None:
        work.wait.reason = "its image is being built again, because the lab has lost it"
        stored = await self.jobs.recipes.load(work.job.terms.recipe)
        if stored.recipe.needs_agent:
            raise _without_agent()
        image = await self._build(work, stored, pull=await self.builder.forget_unreadable(lost))
        async with self.job_updates.lock(work.job.id):
            row = (await resolve_job(self.store, work.job.id)).row
            if row.terms.image_id == lost:
                row = row._replace(
                    terms=replace(row.terms, image_id=image),
                    program=replace(row.program, lost_image=lost),
                    layers=(*row.layers[:-1], image),
                )
            await self._revise(work, row)

    async def _build(self, work: _Work, stored: StoredRecipe, *, pull: bool = False) -> ImageId:
        """Return an image of the recipe that the lab can read."""
        owner, reason = work.job.owner, work.wait.reason.partition(" (")[0]

        def on_step(build: Build) -> None:
            work.wait.reason = f"{reason} ({build.id})"

        builds = work.builds = RecipeBuild(
            builder=self.builder,
            attachments=self.attachments,
            recipe=stored.recipe,
            owner=owner,
            targets=await self.build_targets.of_request(request_for(work.job)),
            log=work.log,
            on_step=on_step,
        )
        image = await builds.run(pull=pull)
        if work.job.terms.image_id and await self._search(image) is not Availability.WHOLE:
            raise BlobMissingError("the lab has also lost an image that it is built from")
        return image

    async def _revise(self, work: _Work, row: JobRow) -> None:
        """Store a job's new form, and let the job start."""
        revision = Revision(
            job_id=row.id,
            at_us=self.clock.wall_us(),
            user="hostd",
            terms=row.terms,
            program=row.program,
            layers=row.layers,
        )
        if not work.is_wanted:
            raise CancelledError(f"job {row.name} {work.job.status.reason}")
        work.jobs.image_ready(work.job, work.wait, revision)
        await self.job_controller.written()


def _without_agent() -> Error:
    return InvalidError(
        "the build needs the SSH agent of the command that submitted the job, which has ended",
        hint="submit the job again",
    )
