"""Submits jobs and changes them."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from hostd.build.image_architectures import ImageArchitectures
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.apps.registration import Registration
from hostd.control.gpus.cuda_reader import CUDAReader
from hostd.control.jobs.expired_images import refuse_expired_image
from hostd.control.jobs.job_entrypoint import job_entrypoint
from hostd.control.jobs.job_layer import JobLayers
from hostd.control.jobs.job_recipes import JobRecipes, StoredRecipe
from hostd.control.jobs.job_views import Found, JobFilter, JobViews, resolve_job
from hostd.control.pipelines.submission import (
    input_notes,
    pipeline_notes,
    refuse_template,
    with_pipeline,
)
from hostd.control.work.homes.jobs import WorkspaceJobs
from hostd.control.work.shared_directory import SharedDirectories
from hostd.errors import (
    ConflictError,
    InvalidError,
    NoCapacityError,
    NotFoundError,
    QuotaExceededError,
)
from hostd.fs import ImageStore
from hostd.ids import ImageId, new_id
from hostd.jobs.controller import JobController
from hostd.jobs.job import ENDED, Job, overlay_of, private_data_of
from hostd.jobs.open_jobs import OpenJobs
from hostd.jobs.options import Condition, parse_array, parse_dependency, parse_signal
from hostd.jobs.results.names import counter_rank, goal_of, split_goal
from hostd.jobs.resuming import check_resume_args
from hostd.jobs.sweeps import array_of, check_sweep
from hostd.jobs.waiting import request_of
from hostd.model.jobs import TIME_S, JobDetails, JobProgram, JobTerms, NewJob
from hostd.model.slurm import SlurmJob
from hostd.peer.storage.copies import Copies
from hostd.scheduler.bound_to_lab import cloud_mode
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.request import AllocationRequest, volume_ids_of
from hostd.shared.limits import PROGRAM_CHARS_MAX
from hostd.shared.units import memory_text, spell_limit
from hostd.store import Store
from hostd.store.files.live_volumes import Place
from hostd.store.files.purging import PurgeJob
from hostd.store.files.workspaces import WorkspaceRow
from hostd.store.work.job_records import JobRow
from hostd.store.work.jobs import AddJob, JobStatus

CANCEL_WAIT_S = 1.0
"""For a running job to end, so that the answer mostly tells its last state."""
CANCELLED_AT_ONCE = 500


@dataclass(frozen=True)
class Jobs:
    """Submits jobs, and cancels, holds, releases and reruns them."""

    config: Config
    store: Store
    clock: Clock
    images: ImageStore
    copies: Copies
    allocator: Allocator
    monitor: HostMonitor
    job_controller: JobController
    registration: Registration
    job_layers: JobLayers
    job_views: JobViews
    shared_directories: SharedDirectories
    workspaces: WorkspaceJobs
    cuda_reader: CUDAReader
    image_architectures: ImageArchitectures
    recipes: JobRecipes
    end_sandboxes: Callable[[Sequence[str], int | None, str], Awaitable[None]]
    """Ends the sandboxes that jobs, or one task of them, have made; it is told who asks."""

    async def submit(
        self,
        wanted: NewJob,
        owner: str,
        *,
        is_dry: bool,
        slurm: SlurmJob | None = None,
        checks_program: bool = False,
    ) -> JobDetails:
        """Queue a job; a repeated request gets the job that it made.

        Raises:
            InvalidError: an option is malformed, or beyond what the administrator allows.
            NoCapacityError: no host could ever run it.
            QuotaExceededError: its owner has too many jobs.
        """
        jobs, store = await self.job_controller.ready(), self.store
        if wanted.id and (known := await store.jobs.get(wanted.id)) is not None:
            if (known.owner, known.name) != (owner, wanted.name):
                raise ConflictError(f"another job has the id {wanted.id}")
            return await self.job_views.details_of(Found(known), forecasts=False)
        if wanted.recipe is not None:
            self.recipes.check(wanted, wanted.recipe)
        workspace, notes = None, list[str]()
        if wanted.workspace:
            if slurm is not None and slurm.user is not None:
                raise InvalidError("a job from sbatch runs on its host's system, in no workspace")
            workspace = await self.workspaces.find(owner, wanted.workspace)
            wanted, notes = await self.workspaces.completed(workspace, wanted)
        wanted = self._with_sweep(wanted, slurm)
        command = await self._checked(wanted, owner, slurm)
        check_arguments(command.program)
        command = await with_pipeline(store, command, wanted)
        self.check_count(jobs, owner)
        request = _request(command)
        shared = self.shared_directories
        shared.check(command, wanted)
        await self.monitor.check_with_new_hosts(lambda: self.check_possible(request))
        place = await shared.place_for(command, wanted, request)
        notes += await self._queue_notes(request, wanted) + pipeline_notes(command, wanted)
        notes += await input_notes(store, command)
        if not is_dry:
            if wanted.recipe is not None:
                blob = await self.recipes.save(wanted, wanted.recipe, checks_program=checks_program)
                command = replace(command, terms=replace(command.terms, recipe=blob))
            else:
                command, said = await self._with_root(
                    command, wanted, workspace, place, checks_program=checks_program
                )
                notes += said
            await store.propose(replace(command, at_us=self.clock.wall_us()))
            await self.job_controller.catch_up()
        fixed = command.id, command.name, owner, command.environment, command.at_us
        row = JobRow(
            0, *fixed, command.terms, command.program, (), command.dependency, command.status
        )
        details = await self.job_views.details_of(Found(row), forecasts=False)
        return replace(details, notes=notes, code_id=next(iter(command.layers), ""))

    async def _with_root(
        self,
        command: AddJob,
        wanted: NewJob,
        workspace: WorkspaceRow | None,
        place: Place | None,
        *,
        checks_program: bool,
    ) -> tuple[AddJob, list[str]]:
        """Return a job with its layers and with all that depends on its image, and notes."""
        layers = await self._layers(wanted, command)
        before, notes = job_entrypoint(wanted, self.images.manifest(layers[-1]).config)
        program = replace(command.program, command=(*before, *wanted.command))
        check_arguments(program)
        if workspace is not None:
            snapshot = await self.workspaces.snapshot(workspace)
            layers, notes = (layers[0], *snapshot.layers, layers[-1]), notes + snapshot.notes
        elif checks_program and not before and not (wanted.each and "{" in wanted.command[0]):
            await self.job_layers.check_program(layers[-1], wanted)
        terms = replace(command.terms, image_id=layers[-1])
        command = replace(command, program=program, layers=layers, terms=terms)
        if await self.image_architectures.of(layers[-1]) and (
            self.allocator.architecture_fit.needed_by(layers[-1])
        ):
            self.check_possible(_request(command))
        notes += await self.cuda_notes(terms, program, layers)
        if place is not None:
            now_us = self.clock.wall_us()
            command = await self.shared_directories.add_to(command, place, now_us=now_us)
        return command, notes

    async def with_built_image(
        self, row: JobRow, stored: StoredRecipe, image: ImageId
    ) -> tuple[AddJob, list[str]]:
        """Complete a queued job as ``submit`` does one whose image exists. Nothing is queued."""
        command = AddJob(
            at_us=row.submitted_at_us,
            id=row.id,
            name=row.name,
            owner=row.owner,
            environment=row.environment,
            terms=row.terms,
            program=row.program,
            layers=(),
        )
        # Its owner may have changed these since the submission.
        wanted = replace(
            stored.job,
            image_id=image,
            command=list(row.program.command),
            env=row.program.env,
            gpu=list(row.terms.gpu),
            mounts=list(row.program.mounts),
        )
        place = await self.shared_directories.place_for(command, wanted, _request(command))
        return await self._with_root(
            command, wanted, None, place, checks_program=stored.checks_program
        )

    def _with_sweep(self, wanted: NewJob, slurm: SlurmJob | None) -> NewJob:
        """Return a job with the array that its ``--each`` needs."""
        if wanted.each is None:
            return wanted
        if slurm is not None and slurm.user is not None:
            raise InvalidError("--each is not for a job of sbatch", hint="use hostctl submit")
        return replace(wanted, array=array_of(wanted.each, wanted.array))

    async def _queue_notes(self, request: AllocationRequest, wanted: NewJob) -> list[str]:
        """Return the scheduler's notes on all tasks of a new job that may run at once."""
        array = parse_array(wanted.array)
        tasks = len(array.indexes)
        request = dataclasses.replace(request, copies=min(tasks, array.at_once or tasks))
        has_colleagues = bool(await self.store.users.all())
        return self.allocator.submission_notes(request, has_colleagues=has_colleagues)

    async def cuda_notes(
        self, terms: JobTerms, program: JobProgram, layers: Sequence[str]
    ) -> list[str]:
        """Return a warning or a note if the CUDA of a job's image does not suit all its GPUs."""
        if not (terms.gpu and layers):
            return []
        request = dataclasses.replace(
            request_of("", "", "", terms, at_us=0, priority=0, copies=1),
            overlay=overlay_of(layers, program),
            volume_ids=volume_ids_of(program.mounts),
        )
        return await self.cuda_reader.notes(request)

    async def _layers(self, wanted: NewJob, job: AddJob) -> tuple[ImageId, ...]:
        """Return a job's layers, top first. All but an image with a recipe have their copies."""
        if job.terms.is_as_user:  # Its host's own directories are mounted on an empty one.
            empty = await asyncio.to_thread(self.images.source_index, [])
            await self.copies.secure(images=[empty])
            return (empty,)
        image = await self.registration.known_image(
            wanted.image_id, job.owner, waits_for_copies=not job.terms.recipe
        )
        layers = await self.job_layers.job_layers(image, wanted, job.owner)
        await self.copies.secure(images=layers[:-1])
        return layers

    async def _checked(self, wanted: NewJob, owner: str, slurm: SlurmJob | None) -> AddJob:
        """The command that adds a job, without its image."""
        await self.store.apps.check_environment(wanted.environment)
        tasks = len(parse_array(wanted.array).indexes)
        check_program([*wanted.command, *wanted.resume_args], wanted.env)
        is_resumable = self._is_resumable(wanted, slurm)
        if wanted.nodes is None and (wanted.spread or wanted.ends_with != "all"):
            raise InvalidError(
                "--spread and --ends-with are for a gang",
                hint="add --nodes N",
                option="spread" if wanted.spread else "ends-with",
            )
        if wanted.cloud == "only" and (wanted.nodes or 1) > 1:
            raise InvalidError("a gang runs on the lab's hosts", hint="leave out --cloud only")
        time_s = self.time_limit_s(wanted.time_s, wanted.time_text)
        signal = parse_signal(wanted.signal)
        if signal is not None and signal.before_s >= time_s:
            raise InvalidError(
                f"--signal {wanted.signal} would come {spell_limit(signal.before_s)} before the"
                f" time limit, which is only {spell_limit(time_s)}",
                hint="name fewer seconds after the @, or a longer --time",
                option="signal",
            )
        dependency = await self._resolved(wanted, owner)
        return AddJob(
            at_us=self.clock.wall_us(),
            id=wanted.id or new_id("fc"),
            name=wanted.name,
            owner=owner,
            environment=wanted.environment,
            terms=JobTerms(
                cpu=wanted.cpu,
                memory_mib=wanted.memory_mib,
                gpu=tuple(wanted.gpu),
                nodes=wanted.nodes or 0,
                spread=wanted.spread,
                ends_with=wanted.ends_with,
                network="host" if wanted.rdma else wanted.network,
                rdma=wanted.rdma,
                hosts=tuple(wanted.hosts),
                labels=tuple(sorted(wanted.labels.items())),
                cloud=cloud_mode(wanted.cloud, wanted.mounts),
                time_s=time_s,
                begin_at_us=wanted.begin_at_us,
                retries=wanted.retries,
                is_resumable=is_resumable,
                array=wanted.array.replace(" ", ""),
                work_class=wanted.work_class,
                requeues=slurm is None or slurm.wishes.requeues,
                is_as_user=slurm is not None and slurm.user is not None,
            ),
            program=JobProgram(
                command=tuple(wanted.command),
                resume_args=tuple(wanted.resume_args),
                directory=wanted.directory,
                env=wanted.env,
                secrets=tuple(wanted.secrets),
                mounts=tuple(wanted.mounts),
                time_text=wanted.time_text,
                grace_s=wanted.grace_s,
                signal=signal,
                notify=tuple(wanted.notify),
                slurm=slurm,
                workspace=wanted.workspace,
                is_warm=wanted.is_warm,
                score=_checked_score(wanted.score or ""),
                each=wanted.each,
                git=wanted.git,
                image_options=tuple(wanted.image_options),
                ignored_by_git=tuple(wanted.ignored_by_git),
            ),
            layers=(),
            numbers=tasks if slurm else 1,
            dependency=dependency,
            status=JobStatus(
                state="held" if wanted.is_held else "queued",
                priority=wanted.priority,
                is_held=wanted.is_held,
                is_released=not dependency,
                reason="was submitted with --hold" if wanted.is_held else "",
                counts={"held" if wanted.is_held else "queued": tasks},
            ),
        )

    def _is_resumable(self, wanted: NewJob, slurm: SlurmJob | None) -> bool:
        if not (wanted.is_resumable or wanted.resume_args):
            return slurm is not None and slurm.wishes.asks_for_requeue()
        if slurm is not None and not slurm.wishes.requeues:
            raise InvalidError(
                "a job with --no-requeue is not started again, so it cannot be resumable",
                hint="leave out --no-requeue",
            )
        return True

    def time_limit_s(self, time_s: float | None, text: str = "") -> float:
        """Return the limit that was asked for, or the default; InvalidError above the ceiling."""
        ceiling_h = self.config.limits.job_hours_max
        if time_s is None:
            return min(TIME_S, ceiling_h * 3_600 or TIME_S)
        if ceiling_h and time_s > ceiling_h * 3_600:
            most = f"{ceiling_h:g}h" if ceiling_h % 24 else spell_limit(ceiling_h * 3_600)
            raise InvalidError(
                f"--time {text or spell_limit(time_s)} is more than this cluster allows, {most}",
                hint="the administrator sets limits.job_hours_max",
                option="time",
            )
        return time_s

    async def _resolved(self, wanted: NewJob, owner: str) -> str:
        """The dependency with whole ids."""

        async def whole(condition: Condition) -> Condition:
            if not condition.job_id:
                return condition
            try:
                row, index = await resolve_job(self.store, condition.target, owner)
            except (NotFoundError, ConflictError) as error:
                raise type(error)(
                    f"--dependency: {error.text}", hint=error.hint, option="dependency"
                ) from None
            refuse_template(Found(row), "--dependency")
            if condition.kind == "aftercorr":
                theirs = parse_array(row.terms.array)
                if not (wanted.array and row.terms.array and index is None):
                    raise InvalidError(
                        f"--dependency {condition} is between two whole arrays",
                        hint="use afterok",
                        option="dependency",
                    )
                if lacking := [n for n in parse_array(wanted.array).indexes if not theirs.has(n)]:
                    raise InvalidError(
                        f"--dependency {condition}: that array has no task {lacking[0]}",
                        option="dependency",
                    )
            return condition._replace(job_id=row.id, position=index)

        dependency = parse_dependency(wanted.dependency)
        return str(
            dependency._replace(conditions=tuple([await whole(c) for c in dependency.conditions]))
        )

    async def purge(self, job_id: str) -> None:
        """Let a job expire now. Raises ConflictError while it is open, kept or waited for."""
        if job_id in (await self.job_controller.ready()).dependencies.target_ids:
            raise ConflictError(
                f"a queued job depends on job {job_id}", hint="cancel that one first"
            )
        await self.store.propose(PurgeJob(at_us=self.clock.wall_us(), job_id=job_id))

    def check_count(self, jobs: OpenJobs, owner: str) -> None:
        """Refuse one more job if its owner has as many as they may; QuotaExceededError."""
        rules, most = self.allocator.rules, self.config.limits.jobs_per_user_max
        caps = [(owner or "this user", jobs.counts[owner], most, "limits.jobs_per_user_max")]
        caps += [
            (
                str(party),
                int(rules.total(party, jobs.counts)),
                rule.queued_max,
                "hostctl share list",
            )
            for party, rule in rules.binding(owner)
            if rule.queued_max is not None
        ]
        for who, count, most, source in caps:
            if count >= most:
                raise QuotaExceededError(
                    f"{who} has {count:,} jobs that wait or run, and may have {most:,} ({source})",
                    hint="an --array counts as one job; hostctl job cancel --mine ends them all",
                )

    def check_possible(self, request: AllocationRequest) -> None:
        """Raise the scheduler's refusal, if any, spelled with the options of ``hostctl submit``."""
        try:
            self.allocator.check_possible(request)
        except NoCapacityError as error:
            raise error.respelled(
                cpu=lambda cores: f"--cpu {cores:g}",
                gpu=lambda wishes: f"--gpus {' or '.join(e.removeprefix('ANY:') for e in wishes)}",
                memory=lambda mib: f"--memory {memory_text(mib)}",
            ) from None

    async def cancel(self, found: Found, who: str) -> None:
        """End a job or task unless it has ended, and in any case the sandboxes that it made."""
        row = found.row
        async with self.job_controller.changing(row) as (jobs, job, _):
            if not job.has_ended:
                jobs.cancel(job, found.position, who)
        await self.wait_end(found, CANCEL_WAIT_S)
        await self.end_sandboxes([row.id], found.position, who)

    async def cancel_all(
        self, wanted: JobFilter, who: str, check: Callable[[Job], None]
    ) -> list[str]:
        """Cancel the open jobs that match, if ``check`` refuses none of them; their ids."""
        jobs = await self.job_controller.catch_up()
        chosen = [job for job in jobs.jobs.values() if wanted.fits(job)]
        for job in {each.owner: each for each in chosen}.values():
            check(job)
        ordered = sorted(chosen, key=lambda job: (job.count("running"), -job.number))
        for at in range(
            0, len(ordered), CANCELLED_AT_ONCE
        ):  # Running ones last: nothing takes their room.
            if jobs is not await self.job_controller.ready():
                raise ConflictError("the leader of the jobs has changed", hint="ask again")
            for job in ordered[at : at + CANCELLED_AT_ONCE]:
                if not job.has_ended:
                    jobs.cancel(job, None, who)
            await self.job_controller.written()
        ids = [job.id for job in chosen]
        await self.end_sandboxes(ids, None, who)
        return ids

    def still_open(self, job_ids: Sequence[str]) -> list[str]:
        """Return those of the jobs that have not ended."""
        known = self.job_controller.current.jobs if self.job_controller.current else {}
        return [each for each in job_ids if each in known and not known[each].has_ended]

    async def _change_waiting(self, found: Found, verb: str, change: Callable[[Job], None]) -> None:
        refuse_call(found, verb)
        if verb != "priority":
            refuse_template(found, verb)
        if found.position is not None:
            raise InvalidError(f"{verb} is for a whole array, not for one task", hint=found.row.id)
        async with self.job_controller.changing(found.row) as (jobs, job, _):
            if job.has_ended or job.status.is_cancelled:
                raise ConflictError(
                    f"{found.title} has ended", hint="hostctl job rerun queues it again"
                )
            change(job)
            jobs.changed(job)

    async def hold(self, found: Found, who: str) -> None:
        """Keep what waits of a job from starting."""

        def change(job: Job) -> None:
            if not job.count("queued") + job.pending:
                raise ConflictError(
                    f"{found.title} runs already", hint="hostctl job cancel ends it"
                )
            job.hold(f"was put on hold{_by(who)}")

        await self._change_waiting(found, "hold", change)

    async def release(self, found: Found) -> None:
        """Undo ``hold``."""
        now_us = self.clock.wall_us()
        await self._change_waiting(found, "release", lambda job: job.unhold(now_us))

    async def set_priority(self, found: Found, priority: int) -> None:
        """Move a job among its owner's work."""
        await self._change_waiting(found, "priority", lambda job: job.set_priority(priority))

    async def rerun(
        self, found: Found, who: str, revise: Callable[[OpenJobs, Job], None] | None = None
    ) -> None:
        """Queue again what has ended of a job or task; one that runs is stopped first.

        Args:
            revise: changes the job in the same step, or raises why it cannot.
        """
        if revise is None:  # Otherwise the job may be about to get another image.
            await refuse_expired_image(self.store, found.title, found.row.layers)
        revise = revise or (lambda _jobs, _job: None)
        refuse_call(found, "rerun")
        refuse_template(found, "rerun")
        position = found.position
        async with self.job_controller.changing(found.row) as (jobs, job, targets):
            running = list(jobs.attempts_of(job, position))
            if job.status.is_cancelled and not job.has_ended:
                raise ConflictError(
                    f"{found.title} is still being stopped", hint="wait for its end"
                )
            if position is None:
                has_ends = job.has_ended or job.count("failed") or job.count("cancelled")
            else:
                has_ends = job.task(position).state in ENDED
            if has_ends:
                if job.has_ended:
                    self.check_count(jobs, job.owner)
                revise(jobs, job)
                jobs.rerun(job, position, targets)
            elif running and not (job.terms.array and position is None):
                revise(jobs, job)
                jobs.stop(running[0].row.container_id, "interrupted", f"was restarted{_by(who)}")
                jobs.changed(job)
            else:
                what = (
                    "has no task that failed" if job.terms.array and position is None else "waits"
                )
                raise ConflictError(f"{found.title} {what}, so there is nothing to run again")

    async def wait_end(self, found: Found, timeout_s: float) -> None:
        """Return when a job or task has ended, or the time is over."""
        with self.job_controller.watch([found.row.id]) as news, contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not await has_ended(self.store, found):
                    await news.wait()
                    news.clear()


def _request(job: AddJob) -> AllocationRequest:
    order = {"at_us": job.at_us, "priority": job.status.priority}
    private = private_data_of(job.owner, job.program)
    request = request_of(job.id, job.name, job.owner, job.terms, copies=1, private=private, **order)
    return dataclasses.replace(request, volume_ids=volume_ids_of(job.program.mounts))


# --- changes --------------------------------------------------------------------------------------


def _by(who: str) -> str:
    return f" by {who}" if who else ""


def check_program(command: Sequence[str], env: Mapping[str, str]) -> None:
    """Refuse a command and variables that Linux would not execute."""
    texts = [*command, *env, *env.values()]
    if any("\0" in text for text in texts) or not command[0]:
        raise InvalidError("the command is empty, or it or a variable has a NUL character")
    if sum(map(len, texts)) > PROGRAM_CHARS_MAX:
        raise InvalidError(
            f"the command and variables have more than {PROGRAM_CHARS_MAX:,} characters",
            hint="use a file",
        )


def check_arguments(program: JobProgram) -> None:
    """Refuse ``--resume-args`` and values of ``--each`` that would not reach the program."""
    check_resume_args(program)
    check_sweep(program)


def _checked_score(given: str) -> str:
    """Refuse a ``--score`` that could not rank runs."""
    if not given:
        return ""
    name, goal = split_goal(given)
    if not re.fullmatch(r"[A-Za-z][\w/@.() -]*", name) or counter_rank(name) is not None:
        raise InvalidError(
            f"--score is {given!r}, expected the name of a metric, perhaps with :min or :max",
            hint="write it as the job prints it, such as val_loss or eval/reward:max",
            option="score",
        )
    if not (goal or goal_of(name)):
        raise InvalidError(
            f"--score {name} does not tell which values are good",
            hint=f"write {name}:min or {name}:max",
            option="score",
        )
    return given


def refuse_call(found: Found, verb: str) -> None:
    """Refuse what a job that has run as a call cannot do."""
    if found.row.terms.function_id:
        raise ConflictError(
            f"{found.title} has run as a call of a function, which has no {verb}",
            hint="submit it again",
        )


async def has_ended(store: Store, found: Found) -> bool:
    """Whether the store has the end of a job or task."""
    records = store.jobs
    if found.position is not None:
        task = await records.task(found.row.id, found.position)
        if task is not None and task.status.state in ENDED:
            return True
    row = await records.get(found.row.id)
    return row is None or row.status.ended_at_us > 0
