"""What runs beside one rank of a gang: its part in common saves, and the checks of its peers."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from hostd.errors import ConflictError, Error
from hostd.fs.tree import split
from hostd.ids import now_us
from hostd.jobs.attempt_saves import AttemptSaves
from hostd.jobs.gangs.commits import GangCommits
from hostd.jobs.gangs.exchange import STRAY_PACKETS_MAX, WARNING, Exchange, Traffic
from hostd.jobs.gangs.left_behind import Layer, LeftBehind
from hostd.jobs.gangs.moments import GangSaves, RankSaves
from hostd.jobs.gangs.rank_files import RankFiles
from hostd.jobs.gangs.requests import Answer, Request
from hostd.jobs.saved_state import SavedPaths
from hostd.log import get_logger
from hostd.model import VolumeMount
from hostd.model.jobs import JobProgram
from hostd.runtime.allocation import Allocation
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.volumes.rank_share import SharingVolume
from hostd.store.work.job_records import JobAttemptRow
from hostd.store.work.rank_findings import ReportRankFinding

if TYPE_CHECKING:
    from hostd.jobs.attempt import Jobs

log = get_logger(__name__)

CHECK_EVERY_S: Final = 2.0
REPORT_S: Final = 5.0


class Rank:
    """It lasts as long as its allocation. Its methods run on the event loop."""

    def __init__(
        self,
        jobs: Jobs,
        allocation: Allocation,
        row: JobAttemptRow,
        program: JobProgram,
        paths: SavedPaths,
        say: Callable[[str], None],
    ) -> None:
        """Begin to watch the rank's files, and to answer the other ranks."""
        assert row.gang is not None, row
        assert allocation.root is not None, row
        self._jobs = jobs
        self._allocation = allocation
        self._row = row
        self._say = say
        self.commits = GangCommits(jobs.store, jobs.ranks, row, _written(jobs, row, program), say)
        self._gang_saves = GangSaves(
            jobs.store, jobs.ranks, row, row.gang, say, self.commits.commit_before_save
        )
        self._saves: RankSaves | None = None
        self._exchange = Exchange()
        self._traffic: Traffic | None = None
        self._packets_at_start: int | None = None
        self._was_silent = False
        self._is_alone = False
        self._reads_for_all = row.rank == 0 and paths.directory in paths.dropped
        """Only rank 0 reads the metrics in a shared directory, so they speak for its peers too."""
        self._program = program
        self.files = RankFiles(jobs.store, row, paths.directory, say)
        self._left_behind = LeftBehind(jobs.ranks, row.gang, row.rank, self.files)
        allocation.stack.push_async_callback(finish_in_thread, self._left_behind.close)
        try:
            self._left_behind.watch(allocation.root.upper)
        except OSError as error:
            log.warning("a gang is not checked for renamed directories", why=str(error))
        jobs.ranks.ranks[row.container_id] = self._answer
        allocation.stack.callback(self._leave)

    def _leave(self) -> None:
        self.files.close_log()
        self._jobs.ranks.note_end(self._row.container_id, self._left_behind.hear)

    def _layers(self) -> list[Layer]:
        """Return the writable layers that the other ranks do not see."""
        assert self._allocation.root is not None, self._row
        layers = [Layer(self._allocation.root.upper.resolve())]
        attachments, inputs = (
            self._jobs.parts.allocations.attachments,
            self._program.input_volumes(),
        )
        for mount in self._program.mounts:
            is_written = not mount.read_only and mount.path not in inputs
            if isinstance(mount, VolumeMount) and is_written and attachments is not None:
                place = _absolute(mount.path), _absolute(mount.sub_path)
                uppers = attachments.uppers_of(self._row.container_id, mount.volume_id)
                layers += (Layer(each.resolve(), *place) for each in uppers)
        return layers

    def note_start(self, pid: int) -> None:
        """Count the rank's traffic from here on. Its command has yet to start."""
        self._packets_at_start = self._count_traffic(pid).packets()

    def _count_traffic(self, pid: int) -> Traffic:
        if self._traffic is None:
            self._traffic = Traffic(pid)
            self._allocation.stack.callback(self._traffic.close)
        return self._traffic

    def note_end(self) -> None:
        """Count the traffic for the last time. The rank's processes have ended."""
        if self._traffic is not None:
            first, last = self._packets_at_start, self._traffic.packets()
            self._traffic.close()
            if first is not None and last is not None:
                self._was_silent = last - first <= STRAY_PACKETS_MAX

    async def check_success(self) -> None:
        """Warn if the rank has steps or metrics, but never had traffic. All its results are read.

        This finds the runs that were too short for ``run_until``, or have reported only at the end.
        """
        has_reported = self._exchange.has_stepped or self._points()
        if self._was_silent and has_reported:
            try:
                await self._set_alone(is_alone=True)
            except (Error, OSError) as error:
                log.warning("a rank is not checked", id=self._row.container_id, why=str(error))

    async def run_until(self, has_ended: asyncio.Event, saves: AttemptSaves) -> None:
        """Save and check from time to time, and check once more when the rank has ended."""
        if (container := self._allocation.container) is not None:
            self._saves = RankSaves(saves, container)
        await self.commits.begin(container)
        async with asyncio.TaskGroup() as tasks:
            saving = tasks.create_task(self._gang_saves.run())
            committing = tasks.create_task(self.commits.run())
            following = tasks.create_task(self.commits.follow_own_commits())
            is_last = False
            while not is_last:
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(has_ended.wait(), CHECK_EVERY_S)
                if is_last := has_ended.is_set():
                    self._saves = None
                    self.commits.note_end()
                    saving.cancel()
                    committing.cancel()
                    following.cancel()
                try:
                    await self._left_behind.check(self._layers(), is_last=is_last)
                    await self._check_exchange(has_ended=is_last)
                except (Error, OSError) as error:
                    log.warning("a rank is not checked", id=self._row.container_id, why=str(error))

    async def _answer(self, request: Request) -> Answer:
        if request.action == "removed":
            return await self._left_behind.hear(request)
        if (part := self.commits if request.is_for_volumes else self._saves) is None:
            raise ConflictError("it is starting or ending")
        try:
            return await part.answer(request)
        except TimeoutError:
            raise ConflictError("it could not be paused in time") from None

    async def _check_exchange(self, *, has_ended: bool) -> None:
        container = self._allocation.container
        progress, points = self._jobs.results.progress.get(self._row.container_id), self._points()
        if (progress or points) and container is not None and container.is_running:
            packets = self._count_traffic(container.pid).packets()
            if packets is not None:
                # A file's fraction follows its points one reading later, and is no further step.
                text, fraction = (progress.text, progress.fraction) if progress else ("", None)
                self._exchange.note((text, points or fraction), packets, time.monotonic())
        await self._set_alone(is_alone=self._exchange.is_alone(has_ended=has_ended))

    def _points(self) -> int:
        """Return how many values of metrics were read from the rank's log and files."""
        reading = self._jobs.results.running.get(self._row.container_id)
        return sum(each.count for each in reading.results.curves) if reading else 0

    async def _set_alone(self, *, is_alone: bool) -> None:
        if is_alone == self._is_alone:
            return
        assert self._row.gang is not None, self._row
        ranks = [self._row.container_id]
        if self._reads_for_all and self._points():
            ranks.append(self._row.gang.members[1].container_id)
        counts = []
        for each in ranks:
            command = ReportRankFinding(
                at_us=now_us(), container_id=each, finding="alone", is_withdrawn=not is_alone
            )
            counts.append(await self._jobs.store.propose(command, timeout_s=REPORT_S))
        self._is_alone = is_alone
        if is_alone and 2 in counts:  # A single rank may work while the others wait for it.
            self._say(f"warning: {WARNING}")


def _written(jobs: Jobs, row: JobAttemptRow, program: JobProgram) -> list[SharingVolume]:
    """Return the versioned volumes in which a rank keeps results."""
    attachments = jobs.parts.allocations.attachments
    volumes = attachments.followed(row.container_id) if attachments is not None else []
    inputs = program.input_volumes()
    return [e for e in volumes if not e.mount.read_only and e.mount.path not in inputs]


def _absolute(path: str) -> bytes:
    return b"".join(b"/" + name for name in split(os.fsencode(path)))
