"""One attempt of a job on its host, from the start of its container until nothing of it is left.

    start or adopt -> watch the time and obey a stop -> name the end -> save -> report -> clean up

While signalled processes save their work, the init is held with SIGSTOP: its end, which follows
that of the command's own process, would kill them all.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import os
import signal
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import UNSET
from msgspec.structs import replace

from hostd.agent.attempt import Attempt, HostParts
from hostd.agent.functions.credentials import ContainerCredentials
from hostd.agent.functions.function_spec import MIB
from hostd.agent.functions.templates import Templates
from hostd.agent.held_ends import without_files
from hostd.agent.saved_state import SavedContainer
from hostd.cloud.bootstrap.instance import MachineEnd
from hostd.errors import (
    BlobMissingError,
    ConnectionError,
    ContainerStartError,
    Error,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
)
from hostd.fs.fetching.away import HolderAwayError, not_answering
from hostd.fs.mounts.copy_ups import CopyUps
from hostd.ids import ImageId, is_guest
from hostd.jobs import causes, ends, shared_memory, slurm_spec
from hostd.jobs.attempt_saves import AttemptSaves
from hostd.jobs.container_spec import (
    container_spec,
    prepare_root,
    through_entrypoint,
    with_strict_line,
)
from hostd.jobs.durable_exit import DurableExits
from hostd.jobs.earlier_attempts import (
    make_room_for_checkpoint,
    may_have_checkpoint,
    newer_files_notices,
    newer_volumes_notices,
    shrunk_notices,
    starting_over_notice,
    starts_over,
    wait_for_late_files,
)
from hostd.jobs.elsewhere import TEMPORARY_BYTES_MAX, TEMPORARY_FILES_MAX
from hostd.jobs.error_line import LINES_READ
from hostd.jobs.exits import Exits
from hostd.jobs.gangs.rank import Rank
from hostd.jobs.gangs.rank_files import RankFiles, why_torn
from hostd.jobs.gangs.requests import RankRequests
from hostd.jobs.gangs.submitted import submitted_directory
from hostd.jobs.input_changes import KEPT_AT
from hostd.jobs.launcher_options import steer_container
from hostd.jobs.not_results import moved_caches, not_kept_of_home, not_results
from hostd.jobs.overlay_faults import OverlayFaults
from hostd.jobs.results.collector import Collector, HostResults
from hostd.jobs.resuming import outliving_signal, resumed_command
from hostd.jobs.saved_state import KeptAttempt, SavedPaths, Stop
from hostd.jobs.saving import JobLayer, JobOrigin, SavingParts, subject_of
from hostd.jobs.shared_memory import SharedMemory
from hostd.jobs.signalling import Signalling
from hostd.jobs.sweeps import program_of_task
from hostd.jobs.unsent_files import UnsentFiles
from hostd.jobs.warm import import_time
from hostd.jobs.warm.python_command import is_python
from hostd.jobs.warm.start import WarmStart, objection
from hostd.log import get_logger
from hostd.model import LogLine
from hostd.model.conflicts import files_text
from hostd.model.jobs import JobOutcome
from hostd.runtime import mount_guard
from hostd.runtime.allocation import Setup, Workload
from hostd.runtime.attachments import Attached
from hostd.runtime.container import Container
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.logs.logread import Lines
from hostd.runtime.oci.account_spec import as_account
from hostd.runtime.patience import boot_id
from hostd.runtime.saving.source import record_layer
from hostd.runtime.spec import ContainerExit, ContainerSpec
from hostd.runtime.volumes.host_directories import DirectoryRefusedError
from hostd.runtime.volumes.late_mounts import wait_mounted
from hostd.runtime.volumes.live.moving import start_over
from hostd.runtime.volumes.live.parts import LiveParts
from hostd.runtime.volumes.volume_overlay import VolumeOverlay
from hostd.runtime.volumes.writers.commit_waits import CommitsMissingError
from hostd.store import Store
from hostd.store.work.job_import_times import ImportTime
from hostd.store.work.job_records import JobAttemptRow, JobRow
from hostd.store.work.jobs import AttemptEnd

if TYPE_CHECKING:
    from hostd.fs import ImageStore, RootFS

log = get_logger(__name__)

POLL_S, WARNED_POLL_S = 0.05, 0.25
"""Between looks at the processes of a job that is being stopped, and of one that had its signal."""
START_AGAIN_S = 5.0
"""The pause after a start that has failed because a holder of the job's data is away."""
READ_LOG_TIMEOUT_S = 5.0
"""A slow disk may cost an end its quotation, but must not keep the allocation."""
EXIT_SEEN_S = 1.0
"""The loop sees the end of an adopted container's zombie well within this time."""
_JOBS_FAULTS = (ContainerStartError, InvalidError, NotFoundError, PermissionDeniedError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Jobs:
    """The ``Kind`` of jobs, with the parts that only their attempts need."""

    parts: HostParts
    store: Store
    images: ImageStore
    credentials: ContainerCredentials
    templates: Templates
    saving: SavingParts
    results: HostResults
    ranks: RankRequests
    live: LiveParts
    exits: Exits
    copy_ups: CopyUps
    durable_exits: DurableExits
    machine_end: MachineEnd

    async def attempts(self, rows: Sequence[JobAttemptRow]) -> list[Attempt]:
        """Return an attempt for each row whose job is still there."""
        jobs = {job.id: job for job in await self.store.jobs.by_ids({row.job_id for row in rows})}
        return [JobAttempt(self, jobs[row.job_id], row) for row in rows if row.job_id in jobs]

    async def adopt(self, saved: SavedContainer) -> Attempt | None:
        """Return the attempt that an earlier daemon has saved, unless its job is gone."""
        assert isinstance(saved, KeptAttempt), saved.held.id
        row = await self.store.jobs.attempt(saved.held.id)
        job = await self.store.jobs.get(row.job_id) if row is not None else None
        return None if row is None or job is None else JobAttempt(self, job, row, saved)


def _left_out_text(layer: JobLayer) -> str:
    """Say that temporary files were too large. Colleagues read the log, so this names none."""
    if not (count := layer.scope.too_large):
        return ""
    entries = "the largest entry" if count == 1 else f"the {count:,} largest entries"
    return (
        f"it has left more than {TEMPORARY_BYTES_MAX >> 30} GiB or {TEMPORARY_FILES_MAX:,} files"
        f" in /tmp and other temporary directories, so hostd has not kept {entries} there"
    )


async def _exit_of_adopted(container: Container) -> ContainerExit | None:
    """Return how a container has ended before its adoption, or None if it still runs."""
    has_ended = asyncio.Event()
    container.when_ended(has_ended.set)
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(has_ended.wait(), EXIT_SEEN_S)
    if container.is_running:
        return None
    container.when_output_drained(container.drain_output)
    return await container.wait()


class JobAttempt(Attempt, Workload):
    """Methods run on the event loop."""

    def __init__(
        self, jobs: Jobs, job: JobRow, row: JobAttemptRow, kept: KeptAttempt | None = None
    ) -> None:
        """``kept``: an earlier daemon started it."""
        job = job.of_task(row.position)
        super().__init__(
            jobs.parts,
            kept.held if kept else job.held(row, since_us=jobs.parts.clock.wall_us()),
            job.id,
            index=row.position if job.terms.array else None,
            rank=row.rank if job.terms.nodes > 1 else UNSET,
        )
        self.log.begin_after(row.started_at_us)
        self.output = self
        self.allocation.on_root_added = self._keep_root
        self.allocation.requeue = self._requeue
        if kept is not None and kept.end is not None:
            self.allocation.ended_at_us = kept.end.ended_at_us
        self.logged_until_us = self.log.inherited_until_us
        self._jobs = jobs
        self._job = job._replace(program=program_of_task(job.program, row.position))
        self._row = row
        self._kept = kept
        self._is_adopted = kept is not None
        self._stop = kept.stop if kept is not None else None
        self.allocation.is_stopping = self._stop is not None
        self._wake = asyncio.Event()
        self._starting: asyncio.Timeout | None = None
        self._is_preparing = False
        """What fails now is the job's fault."""
        self._paths: SavedPaths | None = None
        self._earlier: ImageId | None = None
        self._of_other_ranks: tuple[ImageId, ...] = ()
        self._saved_images: tuple[ImageId, ...] = ()
        """Both of those as the state names them, before they were made fit for mounting."""
        self._starts_over = False
        self._saved_layer: JobLayer | None = None
        """Is set when all its files are saved."""
        self._unsent = UnsentFiles(jobs.machine_end, self.say)
        self._shared_memory = SharedMemory()
        self._lib = Path()
        self._warm: WarmStart | None = None
        self._rank: Rank | None = None
        self._signalling = Signalling()
        self._launcher_files: tuple[str, ...] = ()
        self._has_written = False
        self._not_executed = ""
        self._stopped_at_us: int | None = None
        self._overlay_faults = OverlayFaults(jobs, self.allocation, job.program, self.say)

    # --- orders ----------------------------------------------------------------------------------

    def stop(self, outcome: JobOutcome, reason: str, *, within_s: float | None = None) -> None:
        """Signal it, and kill it after its grace. The first order counts; later ones hasten it."""
        program = self._job.program
        grace_s = program.grace_s if within_s is None else min(program.grace_s, within_s)
        kill_at_s = time.monotonic() + grace_s
        if self._stop is None:
            own = program.signal if outcome == "preempted" else None
            name, is_for_script = (own.name, own.is_for_script) if own else ("SIGTERM", False)
            self._stop = Stop(outcome, reason, name, kill_at_s, grace_s, is_for_script)
            self._stopped_at_us = self._parts.clock.wall_us()
            self.allocation.is_stopping = True
            if self._starting is not None:
                self._starting.reschedule(0)
        elif kill_at_s < self._stop.kill_at_s:
            self._stop = replace(self._stop, kill_at_s=kill_at_s, grace_s=grace_s)
        else:
            return
        self._wake.set()

    def interrupt(self, cause: str, *, within_s: float | None = None) -> None:
        """End it without using a retry."""
        self.stop("interrupted", f"was interrupted: {cause}", within_s=within_s)

    def _requeue(self, why: str, within_s: float) -> None:
        self.stop("requeued", f"was stopped because {why}", within_s=within_s)

    def set_time_limit(self, time_s: float) -> None:
        """Move its deadline, if the limit has changed."""
        if time_s != self._job.terms.time_s:
            self._job = self._job.with_time_limit(time_s)
            self._wake.set()

    def save_s(self) -> float:
        """By the most that it has had unsent at once."""
        return self._unsent.save_s

    # --- its life --------------------------------------------------------------------------------

    async def live(self) -> None:
        """On a guest, also watch the files that the lab does not have yet."""
        if not is_guest(self._row.host_id):
            await super().live()
            return
        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(self._unsent.run())
            await super().live()
            watching.cancel()

    async def _run(self) -> AttemptEnd:
        end = await (self._adopt() if self._is_adopted else self._start())
        kept, root = self._kept, self.allocation.root
        if kept is None or root is None:
            assert end is not None, self.id
            return await self._end_without_root(end)
        paths, parts = kept.paths, self._parts
        origin = self._origin(kept, root)
        layer = JobLayer(self._jobs.saving, root, origin, is_adopted=self._is_adopted)
        self._mark_saved_files(layer)
        inputs = self._input_overlays()
        layer.inputs.watch(inputs)
        self.allocation.saved_below = {e.root.upper: KEPT_AT for e in inputs.values()}
        saves = AttemptSaves(
            self._jobs.saving,
            parts.pending,
            layer,
            self._job,
            self._row,
            self.say,
            parts.allocations.attachments,
        )
        results = Collector(self._jobs.results, self._job, self._row, root, paths)
        self.allocation.stack.callback(results.close)
        self._unsent.begin(saves.places)
        async with asyncio.TaskGroup() as tasks:
            has_ended = asyncio.Event()
            tasks.create_task(saves.run_until(has_ended))
            if rank := self._as_rank(paths):
                tasks.create_task(rank.run_until(has_ended, saves))
            tasks.create_task(self._overlay_faults.run_until(has_ended, paths))
            tasks.create_task(results.run_until(has_ended, is_adopted=self._is_adopted))
            kept.end = end = end or await self._watch(kept)
            self._note_outcome(end.outcome)
            has_ended.set()
            self._keep()
            await self.allocation.stop()
            await self._release(end)
        end = self._overlay_faults.judged(end)
        if self._rank is not None:
            end = await self._rank.files.judged(end)
        await self._report_import_time(kept, end)
        await self.allocation.wait_evicted()
        await self._read_rest(results, has_succeeded=end.outcome == "succeeded")
        if inputs:  # Their layers end with the detachment.
            await finish_in_thread(layer.inputs.finish)
        of_memory = await finish_in_thread(partial(self._shared_memory.copy_into, root.path))
        notes = [of_memory, layer.inputs.describe()]
        uncommitted = await self._save_last(end, saves, layer)
        if problem := await results.save():
            self.say(problem)
        await self.allocation.wait_evicted()
        return self._with_losses(kept, end, [_left_out_text(layer), *notes], uncommitted)

    async def _end_without_root(self, end: AttemptEnd) -> AttemptEnd:
        await self.allocation.stop()
        await self._release(end)
        # Only the layer of a lost attempt is recovered (``JobLayer.save``).
        if self._is_adopted and end.outcome != "lost":
            return self._ended("lost", "was lost: its mounts went while hostd was away")
        return end

    def _note_outcome(self, outcome: JobOutcome) -> None:
        self._unsent.note_exit(outcome)
        if self._rank is not None:
            self._rank.files.note_outcome(outcome)

    async def _read_rest(self, results: Collector, *, has_succeeded: bool) -> None:
        await results.read_rest(has_succeeded=has_succeeded)
        if self._rank is not None and has_succeeded:
            await self._rank.check_success()

    def _mark_saved_files(self, layer: JobLayer) -> None:
        """Tell the guard of the disk which files are results."""
        self.allocation.is_saved = layer.scope.saves
        self.allocation.is_optional = layer.scope.is_optional

    def _as_rank(self, paths: SavedPaths) -> Rank | None:
        """Return what a rank of a gang has besides. The first call starts its watch."""
        gang = self._row.gang
        if self._rank is None and gang is not None and len(gang.members) > 1:
            self._rank = Rank(
                self._jobs, self.allocation, self._row, self._job.program, paths, self.say
            )
        return self._rank

    async def _save_last(self, end: AttemptEnd, saves: AttemptSaves, layer: JobLayer) -> list[str]:
        """Commit the volumes and save the job's own files. Return what is not committed."""
        attachments = self._parts.allocations.attachments
        if self._rank is not None:
            await self._rank.commits.finish()
        async with asyncio.TaskGroup() as tasks:
            noting = tasks.create_task(self._note_exit(end, layer.root))
            uncommitted = await attachments.detach(self.id) if attachments is not None else []
            if await saves.finish() is None:
                self._saved_layer = layer
            noting.cancel()
        self._unsent.finish(is_saved=not self._parts.pending.of_container(self.id))
        return uncommitted

    async def _note_exit(self, end: AttemptEnd, root: RootFS) -> None:
        """Keep a power cut during the last save from repeating a job that has ended."""
        if end.outcome == "lost" or self.allocation.shortage is not None:
            return  # The lab has its end already, or some of its files may have been dropped.
        attachments = self._parts.allocations.attachments
        volumes = attachments.uppers_of(self.id) if attachments is not None else []
        is_small = self._jobs.exits.is_small(self.id)
        await self._jobs.durable_exits.write(end, root.upper, volumes, is_small=is_small)

    def _input_overlays(self) -> dict[str, VolumeOverlay]:
        attachments = self._parts.allocations.attachments
        return {
            path: overlay
            for path, volume_id in self._job.program.input_volumes().items()
            for overlay in (attachments.overlays_of(self.id, volume_id) if attachments else ())
        }

    def _with_losses(
        self, kept: KeptAttempt, end: AttemptEnd, notes: list[str], uncommitted: Sequence[str]
    ) -> AttemptEnd:
        """Tell what has become of files that will never be saved, and add it to the end."""
        problems = []
        shortage, dropped = self.allocation.shortage, self.allocation.dropped
        if shortage and not kept.is_ended_by_shortage and (dropped or end.outcome == "failed"):
            problems.append(shortage.text)  # It has ended by itself on the full disk.
        if dropped:
            problems.append(dropped)
            end = replace(end, lacks_files=True)
        notes = list(filter(None, notes))
        if count := self.allocation.dropped_optional:
            files = files_text((), count)
            notes.append(f"its host had no space to keep {files} outside its working directory")
        for text in filter(None, (*notes, "; ".join(problems))):
            self.say(text)
        if problem := "; ".join((*problems, *uncommitted)):
            outcome = "failed" if end.outcome == "succeeded" else end.outcome
            end = replace(end, outcome=outcome, reason=f"{end.reason}; {problem}")
        elif end.outcome == "succeeded":
            end = replace(end, reason="; ".join((end.reason, *notes)))
        lasting = [each for each in self._parts.pending.of_container(self.id) if each.is_lasting]
        if not lasting:
            return end
        end = without_files(end, lasting)
        # A retry would write the same files, and leave one more unsaved copy of them.
        return replace(end, is_final=end.is_final or end.outcome == "failed")

    def _origin(self, kept: KeptAttempt, root: RootFS) -> JobOrigin:
        return JobOrigin(
            subject=subject_of(self._job, self._row),
            images=tuple(root.images),
            patched=self._saved_images,
            paths=kept.paths,
            earlier=kept.earlier,
            below=(*kept.of_other_ranks, *self._job.layers),
            starts_over=self._starts_over,
        )

    async def _on_reported(self) -> None:
        if self._saved_layer is not None:
            await finish_in_thread(self._saved_layer.record.remove)

    async def _release(self, end: AttemptEnd) -> None:
        allocation, exits = self.allocation, self._jobs.exits
        allocation.release()
        allocation.stack.callback(exits.remove, self.id)
        layers = self._parts.allocations.uppers_of(allocation)
        await exits.add(end, layers, is_rank=self._job.terms.nodes > 1)

    def _ended(self, outcome: JobOutcome, reason: str, *, is_plain: bool = False) -> AttemptEnd:
        if self._is_given_up and outcome == "lost":
            host = self._parts.host_name()
            self.say(f"host {host} came back with an earlier attempt, which is ended now")
        elif not is_plain:
            self.say(f"the job {reason}")
        return super()._ended(outcome, reason)

    def _keep_root(self, root: RootFS) -> None:
        if self._kept is not None and root.name not in self._kept.roots:
            self._kept.roots += (root.name,)
            self._keep()

    def _keep(self) -> None:
        """Write down what the next daemon must know."""
        assert self._kept is not None, self.id
        self._parts.saved.write(self._kept)

    # --- its start -------------------------------------------------------------------------------

    async def _start(self) -> AttemptEnd | None:
        """Its end, if it does not come to run."""
        parts, row = self._parts, self._row
        if (end := self._jobs.durable_exits.found.pop(self.id, None)) is not None:
            self.say("the job had ended when its host went down, and its files are being saved")
            files = RankFiles(self._jobs.store, row, self._job.program.directory, self.say)
            is_unjudged = self._job.terms.nodes > 1 and not end.is_final
            return await files.judged(end) if is_unjudged else end
        if row.began_at_us or self.id in parts.pending.recovered:
            return self._ended("lost", "was lost: its host was rebooted")
        if why := await why_torn(self._jobs.store, row):
            return replace(self._ended("failed", why), is_final=True)
        if row.number > 1:
            self.say(f"attempt {row.number} starts on host {parts.host_name()}")
        if warning := self._job.program.image_warning:
            self.say(warning)
        try:
            async with asyncio.timeout(0 if self._stop else None) as self._starting:
                await self._start_when_readable()
        except (Error, OSError) as error:
            if self._stop is not None:
                return self._ended(self._stop.outcome, self._stop.reason)
            if isinstance(error, HolderAwayError):
                away = not_answering(error.holders)
                return self._ended("requeued", f"did not start because its data is away: {away}")
            if isinstance(error, CommitsMissingError):
                return self._ended("requeued", f"did not start because {error.text}")
            why = str(error)
            if isinstance(error, Error):
                why = "; ".join(filter(None, (error.text, error.hint)))
            is_own = isinstance(
                error, _JOBS_FAULTS if self._is_preparing else DirectoryRefusedError
            )
            if is_own and not ends.tells_of_full_disk(why):
                return self._ended("failed", f"could not be started: {why}")
            return self._ended("interrupted", f"could not be started by its host: {why}")
        finally:
            self._starting = None
        return None

    async def _start_when_readable(self) -> None:
        """Start the container, and wait as a read does for the holders of its indexes."""
        program = self._job.program
        until_s = time.monotonic() + self._parts.config.limits.read_wait_s
        has_waited = False
        while True:
            try:
                return await self._start_container()
            except HolderAwayError as error:
                if not has_waited:
                    self.say(f"the start waits for its data: {not_answering(error.holders)}")
                has_waited = True
                await asyncio.sleep(START_AGAIN_S)
                # The ranks of a gang meet only once, so they start again together.
                if self._row.gang is not None or time.monotonic() > until_s:
                    raise
            except CommitsMissingError:
                # A job that must not be queued again would fail, so it keeps its place instead.
                may_wait = not self._job.terms.requeues and self._row.gang is None
                if not may_wait or time.monotonic() > until_s:
                    raise
            await self.allocation.reset()
            self._job = self._job._replace(program=program)
            self._is_preparing = False

    async def _start_container(self) -> None:
        parts, job = self._parts, self._job
        earlier = await self._earlier_files()
        await self._add_resume_args()
        attachments = parts.allocations.attachments
        if job.terms.is_as_user and attachments is not None:
            threads = attachments.directory_threads
            await wait_mounted([job.program.directory], self.notify, threads)
        self._lib = Path(os.path.realpath(await parts.wait_lib()))
        setup = Setup(
            layers=[*earlier, *job.layers],
            function=f"job {job.name}",
            records="always" if is_guest(self._row.host_id) else "large",
            environment=job.environment,
            secrets=job.program.secrets,
            mounts=job.program.mounts,
            gpu_wait_s=None,
            gang=self._row.gang,
            needs=job.terms.needs,
            is_durable=True,
            joins_links=self._earlier is not None,
        )
        if not (job.program.is_warm and await self._start_warm(setup)):
            await self.allocation.start(setup, self)

    async def _start_warm(self, setup: Setup) -> bool:
        """Fork the container from a template. False: the log says why not."""
        jobs = self._jobs
        self._warm = WarmStart(self._job, setup, self, self._plain_spec, jobs.images)
        if not await self._warm.start(self.allocation, jobs.templates):
            self._warm, self._is_preparing = None, False
        return self._warm is not None

    async def _earlier_files(self) -> list[ImageId]:
        """Of earlier attempts, top first: a rank has its own over those of the others."""
        records, row = self._jobs.store.jobs, self._row
        plain = self._parts.allocations.fs.plain_image
        if row.number > 1:
            for text in await wait_for_late_files(self._jobs.store, self._parts.pending, row):
                self.say(text)
            for text in await newer_volumes_notices(self._jobs.store, self._job, row):
                self.say(text)
        layers: dict[int, ImageId] = {}
        if self._job.terms.nodes > 1:
            layers = await records.files_by_rank(row.job_id, row.position)
        elif (task := await records.task(row.job_id, row.position)) is not None and task.files:
            layers = {row.rank: task.files}
        self._starts_over = await starts_over(
            self._jobs.saving, self._jobs.live.requests, self._job, row, [*layers.values()]
        )
        if self._starts_over:
            layers = {}
            if not row.rank:
                self.say(await starting_over_notice(self._jobs.store, self._job, row))
                await self._reset_shared_directory()
        elif self._job.terms.nodes > 1 and row.number > 1 and not row.rank:
            for text in await newer_files_notices(self._jobs.store, self._job, row):
                self.say(text)
        self._saved_images = tuple(layers.values())
        layers = {rank: await plain(layer) for rank, layer in layers.items()}
        self._earlier = layers.pop(row.rank, None)
        self._of_other_ranks = tuple(layers.values())
        await self._make_room()
        return list(dict.fromkeys(filter(None, (self._earlier, *self._of_other_ranks))))

    async def _reset_shared_directory(self) -> None:
        live, job = self._jobs.live, self._job
        if (shared := await live.store.live_volumes.of_job(job.id)) is not None:
            code = await submitted_directory(
                live.fs, live.images, job.layers, job.program.directory
            )
            await start_over(live, shared, self.id, code, self.say)

    async def _make_room(self) -> None:
        caches, row = self._parts.allocations.caches, self._row
        if row.number > 1 and caches is not None and not is_guest(row.host_id):
            own = [self._earlier] if self._earlier else []
            saving = self._jobs.saving
            for text in await make_room_for_checkpoint(saving, row, own, caches.make_room_ahead):
                self.say(text)

    async def _tell_shrunk(self) -> None:
        try:
            for text in await shrunk_notices(self._jobs.saving, self._job, self._row):
                self.say(text)
        except (Error, OSError) as error:
            self.say(f"the files of the last attempt were not checked for damage: {error}")

    async def _add_resume_args(self) -> None:
        program = self._job.program
        if self._row.number == 1 or not program.resume_args:
            return
        if await may_have_checkpoint(self._jobs.saving, self._job, self._row, self._saved_images):
            self._job = self._job._replace(
                program=replace(program, command=resumed_command(program))
            )
        else:
            self.say("this attempt starts without --resume-args: no checkpoint has been saved yet")

    @property
    def _memory_limit_mib(self) -> int:
        return self._job.terms.memory_mib or self._parts.config.runtime.memory_default_mib

    def on_mounted(self, root: RootFS) -> None:
        """Secrets, volumes and the image's directories are the job's choice."""
        self._is_preparing = True

    def _plain_spec(self, root: Path, attached: Attached) -> ContainerSpec:
        """Return the container without touching its root; a template's is derived from it."""
        spec = container_spec(
            self._job,
            self._row,
            self._jobs.images.manifest(self._job.layers[-1]).config,
            root=root,
            attached=attached,
            lib=self._lib,
            api=self._parts.config.container_socket.parent,
            credential=self._jobs.credentials.issue(self.id),
        )
        return dataclasses.replace(spec, memory_limit_bytes=self._memory_limit_mib * MIB or None)

    async def make_spec(self, root: RootFS, attached: Attached) -> ContainerSpec:
        """The container that runs the command."""
        parts, spec = self._parts, self._plain_spec(root.path, attached)
        if (warning := self._job.program.signal) is not None and self._job.program.slurm is None:
            spec = dataclasses.replace(spec, args=outliving_signal(spec.args, warning))
        if "pipefail" in spec.args:
            spec = await finish_in_thread(partial(with_strict_line, spec))
        if attached.account is not None:  # The files that are prepared below must be its own.
            spec = await finish_in_thread(partial(as_account, spec, attached.account))
        if self._job.program.slurm is not None:
            is_as_user = self._job.terms.is_as_user  # A guest knows neither hosts nor policy.
            supervised = partial(
                slurm_spec.supervised,
                config=parts.config,
                hosts=await self._jobs.store.hosts.all() if is_as_user else (),
                has_owners=is_as_user and self._jobs.store.policy.ownership,
            )
            spec = await finish_in_thread(partial(supervised, spec, self._job, self._row))
        elif self._job.terms.nodes > 1:
            steer = partial(steer_container, spec, self._row.rank, len(self._row.gpus))
            spec, steering = await finish_in_thread(steer)
            self._launcher_files = tuple(steering.files)
            for text in steering.notes:
                self.say(text)
        program, image = self._job.program, self._jobs.images.manifest(self._job.layers[-1]).config
        if image.entrypoint and not (program.slurm or program.workspace or program.is_warm):
            spec = await finish_in_thread(partial(through_entrypoint, spec, image))
        self._paths = await finish_in_thread(lambda: self._prepare_root(spec))
        self._is_preparing = False
        return spec

    def _prepare_root(self, spec: ContainerSpec) -> SavedPaths:
        paths = prepare_root(spec)
        if self._times_imports:
            import_time.prepare(spec)
        return paths

    @property
    def _times_imports(self) -> bool:
        """Whether it is a job for which ``explain`` might suggest ``--warm``."""
        program = self._job.program
        can_fork = self._parts.config.runtime.templates and not objection(self._job)
        is_saved = program.directory == "/"  # The file with the time would be among its results.
        return can_fork and is_python(program.command[0]) and not (program.is_warm or is_saved)

    async def _report_import_time(self, kept: KeptAttempt, end: AttemptEnd) -> None:
        spec, run_us = self.allocation.spec, end.ended_at_us - kept.began_at_us
        if spec is None or not self._times_imports or run_us < import_time.IMPORTS_MIN_US:
            return
        if import_us := await finish_in_thread(lambda: import_time.saving_us(spec, run_us)):
            self._parts.reports.imported(ImportTime(self.id, import_us, run_us))

    async def run(self, container: Container) -> None:
        """Let the command run, and the next daemon find it."""
        parts, allocation = self._parts, self.allocation
        if self._row.number > 1:
            await self._tell_shrunk()
        assert self._paths is not None, self.id
        assert allocation.spec is not None, self.id
        assert self._starting is not None, self.id
        self._starting.reschedule(None)  # From here on a stop is a signal.
        self._starting = None
        runtime = parts.allocations.runtime
        paths = self._paths
        unsaved = not_results(container.spec.env, container.user.home, paths.directory)
        unsaved += not_kept_of_home(paths.home, paths.directory)
        unsaved += moved_caches(container.spec.env, (paths.directory, paths.output, paths.home))
        made = set(runtime.mount_targets(allocation.spec)) - {os.path.dirname(paths.output)}
        made.update(self._launcher_files)
        paths = replace(paths, dropped=tuple({*paths.dropped, *unsaved, *made}))
        self._kept = kept = KeptAttempt(
            boot_id=boot_id(),
            container=runtime.keepsake(container),
            held=allocation.held,
            lib=str(self._lib),
            template=self._warm.template if self._warm else None,
            paths=paths,
            earlier=self._earlier,
            of_other_ranks=self._of_other_ranks,
            memory_limit_mib=self._memory_limit_mib,
            deadline_s=time.monotonic() + self._job.terms.time_s,
            time_s=self._job.terms.time_s,
            is_rank=self._job.terms.nodes > 1,
        )
        assert allocation.root is not None, self.id
        await record_layer(allocation.root, self._origin(kept, allocation.root))
        self._keep()
        await self._overlay_faults.watch(is_before_start=True)
        if rank := self._as_rank(paths):
            rank.note_start(container.pid)
        self._hold_shared_memory(container)
        await container.start()
        kept.began_at_us = parts.clock.wall_us()
        self._keep()
        parts.reports.begun(self.id, kept.began_at_us)

    def _hold_shared_memory(self, container: Container) -> None:
        if all(each.path != shared_memory.PATH for each in self._job.program.mounts):
            self._shared_memory.hold(container.pid)
            self.allocation.stack.callback(self._shared_memory.close)

    async def _adopt(self) -> AttemptEnd | None:
        """Go on with what an earlier daemon left; its end, if that is known or it cannot go on."""
        kept, allocation = self._kept, self.allocation
        assert kept is not None, self.id
        for root in filter(None, map(self._parts.allocations.fs.adopt_rootfs, kept.roots)):
            allocation.add_root(root)
        if kept.began_at_us and not self._row.began_at_us:
            self._parts.reports.begun(self.id, kept.began_at_us)
        if not self._parts.allocations.runtime.has(self.id):
            allocation.adopt_files()
            return kept.end or self._ended_unseen(kept)
        try:
            has_mounts = bool(self._job.program.mounts)
            container = await allocation.adopt(kept.container, self, has_mounts=has_mounts)
        except Error as error:
            return kept.end or self._ended("interrupted", f"was interrupted: {error.text}")
        if kept.end is not None:
            return kept.end
        self._hold_shared_memory(container)
        if kept.template is not None and not kept.container.is_held:
            # The shim has killed it, but its template has stayed for the exit of another copy.
            exited = await _exit_of_adopted(container)
            if exited is not None and exited.signal == signal.SIGKILL:
                return self._ended_unseen(kept)
        if not kept.began_at_us:
            # The daemon has gone just before or just after it let the command run.
            has_run = container.others() or await _exit_of_adopted(container)
            if kept.template is not None or not has_run:
                reason = "was interrupted by a restart of hostd at its start"
                return self._ended("interrupted", reason)
            kept.began_at_us = self._row.started_at_us
            self._keep()
            self._parts.reports.begun(self.id, kept.began_at_us)
        return None

    def _ended_unseen(self, kept: KeptAttempt) -> AttemptEnd:
        """Name the end of an attempt without an exit status. A stop that it has got decides it."""
        if kept.stop is not None and (kept.is_signalled or kept.is_killed):
            return self._ended(kept.stop.outcome, kept.stop.reason)
        return self._ended("lost", "ended while hostd was away; it is unknown how")

    # --- while it runs ---------------------------------------------------------------------------

    async def _watch(self, kept: KeptAttempt) -> AttemptEnd:
        container = self.allocation.container
        assert container is not None, self.id
        container.when_ended(self._wake.set)
        while container.is_running:
            self._wake.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._act(container, kept)):
                    await self._wake.wait()
        if self._rank is not None:
            self._rank.note_end()
        # A pipe that was opened after its end does not signal that, so it is read once more.
        container.when_output_drained(container.drain_output)
        exited = await container.wait()
        if exited.status:
            await self._parts.allocations.runtime.refusals.look()
        if (stop := kept.stop) is not None and kept.is_killed and kept.is_signalled:
            grace = "--grace " if stop.grace_s == self._job.program.grace_s else ""
            text = f"it still ran after {stop.signal} and {grace}{stop.grace_s:g}s"
            self.say(f"the job was killed: {text}")
        may_tell = exited.status or self._has_written or self._is_adopted
        output = await self._last_output(kept) if may_tell else []
        named = ends.name_end(self._job, kept, exited, self._not_executed, output)
        is_unexplained = exited.shortage is None or isinstance(exited.shortage, ConnectionError)
        if named.outcome == "failed" and is_unexplained and self.allocation.has_suspect_mounts():
            named = ends.End("interrupted", f"was interrupted: {mount_guard.LOST}")
        elif named.outcome == "failed" and await self._has_read_lost_image():
            named = ends.after_lost_image(named, can_be_built=bool(self._job.terms.recipe))
        named = await self._with_hand_uses(named)
        kept.is_ended_by_shortage = named.is_shortage
        end = self._ended(named.outcome, named.reason, is_plain=named.is_plain)
        status = exited.status if named.status is None else named.status
        end = replace(end, cpu_s=exited.cpu_s, system_s=exited.system_s)
        if exited_at_us := self._parts.allocations.runtime.shim.exited_at_us.pop(self.id, 0):
            self.allocation.ended_at_us = max(exited_at_us, self._row.started_at_us)
            end = replace(end, ended_at_us=self.allocation.ended_at_us)
        peak_bytes = max(exited.peak_bytes, self.allocation.unified_peak_bytes)
        return replace(end, exit_status=status, peak_bytes=peak_bytes)

    async def _has_read_lost_image(self) -> bool:
        """Return whether a read has failed, since the start, on a lost file of the job's image."""
        root = self.allocation.root
        failure = self._parts.allocations.fs.fetch_failure(since=root) if root else None
        if not isinstance(failure, BlobMissingError):
            return False
        try:
            blobs = await asyncio.to_thread(self._jobs.images.blob_sizes, self._job.layers[-1])
        except Error:
            return False
        return failure.fields.get("blob") in blobs

    async def _with_hand_uses(self, end: ends.End) -> ends.End:
        """Name those who have crowded a failed job out of its GPUs."""
        held = self.allocation.held
        if not (end.outcome == "failed" and held.gpus and causes.may_be_crowded_out(end.reason)):
            return end
        uses = await self._parts.allocations.gpus.hand_uses_on(held.gpus)
        # A small use that fits beside a job with --gpu-memory has taken nothing from it.
        part_mib = self.allocation.gpu_part_mib
        uses = [e for e in uses if e.is_crowding or not (e.memory_mib and part_mib)]
        if not uses:
            return end
        return end._replace(reason=causes.with_hand_uses(end.reason, uses), is_plain=False)

    def _act(self, container: Container, kept: KeptAttempt) -> float:
        """Do what is due; the seconds until the next look."""
        if kept.move_deadline(self._job.terms.time_s):
            self._keep()
        now_s, warning = time.monotonic(), self._job.program.signal
        if now_s >= kept.deadline_s:
            self.stop("timed_out", ends.time_limit_reason(self._job))
            self._wake.clear()
        stop = self._stop
        if warning is not None and warning.before_s >= self._job.terms.time_s:
            warning = None  # It would come before the job can handle it.
        due_s = kept.deadline_s - (warning.before_s if warning and not kept.is_warned else 0)
        is_signalled = kept.is_signalled or kept.is_warned or kept.was_warned
        if stop is None and now_s < due_s and not is_signalled:
            return due_s - now_s
        before = replace(kept)
        kept.stop, others = stop, container.others()
        if others:
            kept.note_running(self._parts.clock.wall_us(), warning.before_s if warning else 0)
        else:  # The init ends, unless it has yet to start the command.
            container.signal(signal.SIGCONT)
        if stop is None:
            if others and warning is not None and now_s >= due_s:
                kept.is_warned, kept.warned_at_us = True, self._parts.clock.wall_us()
                self._send(container, warning.name, is_for_script=warning.is_for_script)
        elif others and not kept.is_signalled and (stop.grace_s or stop.outcome != "lost"):
            kept.is_signalled = True
            self._send(container, stop.signal, is_for_script=stop.is_for_script)
        elif others and now_s >= stop.kill_at_s:
            kept.is_killed = True
            container.kill()
        elif others:
            self._signalling.end_idle_launchers(container)
        if kept != before:
            self._keep()
        return POLL_S if stop is not None else WARNED_POLL_S

    def _send(self, container: Container, name: str, *, is_for_script: bool) -> None:
        """In Slurm a job's own signal goes to what srun has started, or to the script."""
        root, stop = self.allocation.root, self._stop
        if self._job.program.slurm is not None and root is not None:
            cause = None if stop is None else slurm_spec.CAUSES.get(stop.outcome, "")
            is_for_all = stop is not None and name == "SIGTERM" and not is_for_script
            number = 0 if is_for_all else signal.Signals[name]
            is_heard = slurm_spec.order(
                root.path, number, "script" if is_for_script else "steps", cause
            )
            if stop is None or (is_heard and not is_for_all):
                return
        self._signalling.send(container, name, is_for_script=is_for_script)

    # --- its log ---------------------------------------------------------------------------------

    async def _last_output(self, kept: KeptAttempt) -> list[LogLine]:
        """Read from the log store, which also has the lines that an earlier daemon has taken."""
        until_us = self._stopped_at_us if kept.is_signalled else None
        try:
            async with asyncio.timeout(READ_LOG_TIMEOUT_S):
                wanted = Lines(count=LINES_READ, until_us=until_us)
                return await self._parts.logs.last_of([self.id], wanted)
        except OSError as error:
            log.warning("a job's output cannot be read", container=self.id, error=repr(error))
            return []

    def is_full(self) -> bool:
        """Return whether the job's output has to wait for its log."""
        return self.log.is_full()

    def line(self, stream: str, text: bytes, at_us: int) -> None:
        """A line of its output."""
        if not self._has_written and stream == "stderr":
            self._not_executed = ends.why_not_executed(text)
            if self._not_executed:
                return
        self._has_written |= stream != "system"
        self.log.line(stream, text, at_us)
