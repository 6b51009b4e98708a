"""The logs of the builds that jobs wait for. The leader keeps them in memory."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from itertools import islice

from hostd.errors import CancelledError, ConnectionError, Error, ImageBuildError, to_problem
from hostd.jobs.controller import READY_TIMEOUT_S, JobController
from hostd.model.job_builds import JobBuildEvent
from hostd.store.work.job_records import JobRow

EVENTS_MAX = 20_000
FINISHED_MAX = 50
"""So many logs are kept after their end."""
LOOK_S = 0.02


class BuildLog:
    """The last events of all builds of one job's image."""

    def __init__(self) -> None:
        self.end: JobBuildEvent | None = None
        self.is_interrupted = False
        self.agent_readers = 0
        """How many of its readers answer for the SSH agent of the job's owner."""
        self._events: deque[JobBuildEvent] = deque(maxlen=EVENTS_MAX)
        self._count = 0
        self._changed = asyncio.Event()

    @classmethod
    def of_outcome(cls, row: JobRow) -> BuildLog:
        """Return a log with only the end, for a job whose build this host has not followed."""
        log, status = cls(), row.status
        if row.layers or not row.terms.recipe:
            log.add(JobBuildEvent(is_last=True))
        elif not status.ended_at_us:
            log.interrupt()
        elif status.state == "cancelled":
            log.fail(CancelledError(f"job {row.name} {status.reason}"))
        else:
            log.fail(ImageBuildError(f"job {row.name} {status.reason}"))
        return log

    def interrupt(self) -> None:
        """Unless the log has ended, end it so that its readers ask the next leader."""
        if self.end is None:
            self.is_interrupted = True
            self.fail(ConnectionError("the leader of the jobs has changed"))

    def add(self, event: JobBuildEvent) -> None:
        """Append an event. Those after the last one are dropped."""
        if self.end is not None:
            return
        if event.is_last:
            self.end = event
        self._events.append(event)
        self._count += 1
        self._changed.set()
        self._changed = asyncio.Event()

    def fail(self, error: Error) -> None:
        """End the log with a problem, unless it has ended."""
        self.add(JobBuildEvent(is_last=True, problem=to_problem(error)))

    async def read(self, *, follow: bool = True) -> AsyncGenerator[list[JobBuildEvent]]:
        """Yield the events so far, and with ``follow`` the later ones up to the last."""
        seen = 0
        while True:
            changed, is_over = self._changed, self.end is not None
            new = list(islice(reversed(self._events), self._count - seen))
            seen = self._count
            yield new[::-1]
            if is_over or not follow:
                return
            await changed.wait()


class BuildLogs:
    """Finds the log of a job's build. Use it from the event loop."""

    def __init__(self, job_controller: JobController) -> None:
        self._job_controller = job_controller
        self._logs: dict[str, BuildLog] = {}

    def begin(self, job_id: str) -> BuildLog:
        """Return a new log for a job."""
        finished = [key for key, each in self._logs.items() if each.end is not None]
        for key in (*finished[:-FINISHED_MAX], job_id):
            self._logs.pop(key, None)
        log = self._logs[job_id] = BuildLog()
        return log

    async def find(self, job_id: str) -> BuildLog | None:
        """Return the log of a job's last build on this host, and wait for one that is due.

        Raises:
            ConnectionError: the leader has not begun that build.
        """
        for _ in range(round(READY_TIMEOUT_S / LOOK_S)):
            log = self._logs.get(job_id)
            if (log is not None and log.end is None) or not self._is_due(job_id):
                return log
            await asyncio.sleep(LOOK_S)
        raise ConnectionError(f"the leader has not begun to build the image of job {job_id}")

    async def wait_ended(self, job_id: str) -> None:
        """Return when no build of a job's first image is under way. The build has the limits."""
        if (log := await self.find(job_id)) is not None:
            async for _ in log.read():
                pass

    async def in_place_of_output(self, job_id: str) -> BuildLog | None:
        """Return the log of a build that has not given its job an image, for ``hostctl logs``."""
        log = await self.find(job_id)
        if log is None or log.is_interrupted:
            return None
        return log if log.end is None or log.end.problem is not None else None

    def _is_due(self, job_id: str) -> bool:
        jobs = self._job_controller.current
        job = jobs.jobs.get(job_id) if jobs is not None else None
        if jobs is None or job is None:
            return False
        return job in jobs.without_image and not job.terms.image_id
