"""Changes the options of a job after its submission, within the limits that hold for a new one."""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.control.access.guest_consent import names_of
from hostd.control.jobs.expired_images import refuse_expired_image
from hostd.control.jobs.job_views import Found, refuse_unbuilt
from hostd.control.jobs.job_workspaces import JobWorkspaces, check_volumes_exist
from hostd.control.jobs.jobs import (
    Jobs,
    check_arguments,
    check_program,
    refuse_call,
)
from hostd.control.jobs.rewritten_files import RewrittenFiles
from hostd.control.pipelines.inputs import outdated_inputs
from hostd.control.work.slurm_site import site_of
from hostd.errors import ConflictError, InvalidError, NotFoundError, PermissionDeniedError
from hostd.fs.versions.patching import view_of
from hostd.ids import HostId, ImageId
from hostd.jobs.controller import JobController
from hostd.jobs.job import ENDED, Job
from hostd.jobs.mending import with_new_code
from hostd.jobs.open_jobs import OpenJobs
from hostd.jobs.options import index_text
from hostd.jobs.purged_files import purge_notice
from hostd.jobs.sweeps import placeholders_of, variable_of
from hostd.jobs.task_options import changed_fields, for_all_tasks, with_task
from hostd.jobs.waiting import request_of
from hostd.model.jobs import TIME_S_MAX, JobProgram, JobTerms, JobUpdate, NewJob, given_fields
from hostd.scheduler.bound_to_lab import cloud_mode
from hostd.shared.command_lines import interpreter_of
from hostd.shared.names import is_same_person
from hostd.shared.units import spell_duration, spell_limit
from hostd.store import Store
from hostd.store.work.job_actions import Revision
from hostd.store.work.job_records import JobRow

WHILE_RUNNING = frozenset(("time_s", "more_time_s", "retries"))
"""The fields of ``JobUpdate`` that do not need a new container."""
_OF_PROGRAM = frozenset(("command", "resume_args", "env", "image_id", "source", "takes_workspace"))
_OF_SIZE = frozenset(("cpu", "memory_mib", "gpu", "nodes", "hosts", "labels", "cloud"))


def _given(wanted: JobUpdate) -> set[str]:
    return set(given_fields(wanted)) - {"rerun", "image_options"}


def changes_program(wanted: JobUpdate) -> bool:
    """Return whether the job would run other code afterwards."""
    return not _OF_PROGRAM.isdisjoint(_given(wanted))


@dataclass(frozen=True)
class JobUpdates:
    """Carries out ``hostctl job update``, and ``job rerun`` with options."""

    store: Store
    clock: Clock
    job_controller: JobController
    jobs: Jobs
    job_workspaces: JobWorkspaces
    _locks: WeakValueDictionary[str, asyncio.Lock] = field(default_factory=WeakValueDictionary)
    """One is held from reading a job until its revision is stored, so that none undoes another."""

    async def update(self, found: Found, wanted: JobUpdate, who: str) -> list[str]:
        """Change a job or one task, and return notes for the user. All tasks share their code.

        A rerun also takes what was changed in the workspaces of ``job open``.

        Raises:
            InvalidError: a value is beyond what the administrator allows.
            NoCapacityError: no host could ever run the job so.
            ConflictError: the job is not in a state in which this can change.
        """
        if wanted.rerun:
            await check_volumes_exist(self.store, found)
        opened = await self.job_workspaces.of(found, who) if wanted.rerun else []
        if wanted.as_code and not opened:
            raise InvalidError("--as-code is for a rerun after hostctl job open")
        if wanted.rerun and not (opened or _given(wanted)):
            notes = await self._rerun_notes(found)
            await self.jobs.rerun(found, who)
            return notes + _own_options(found, found.row)
        refuse_call(found, "update")
        new_code = wanted.source is not None or wanted.takes_workspace
        if new_code or wanted.image_id is not None:
            refuse_unbuilt(found, "changing its code or its packages")
        if not (_given(wanted) or wanted.rerun):
            raise InvalidError("the request changes nothing", hint="give time_s, for example")
        if found.position is not None and wanted.command is not None:
            # The image's ENTRYPOINT may still be put before it.
            refuse_unbuilt(found, "changing the command of a single task")
        # The client may run in one of those workspaces, and end with it.
        return await asyncio.shield(self._alone(found, wanted, who))

    async def _rerun_notes(self, found: Found) -> list[str]:
        notes = await outdated_inputs(self.store, found.row)
        if purged := await purge_notice(self.store, *found):
            notes.append(f"{purged}, so a new attempt finds no checkpoint")
        if (
            found.row.terms.array
            and found.position is None
            and found.row.status.state == "succeeded"
        ):
            notes.append("all its tasks had succeeded, so all of them run again")
        return notes

    def lock(self, job_id: str) -> asyncio.Lock:
        """Return the lock that is held from reading a job until its revision is stored."""
        return self._locks.setdefault(job_id, asyncio.Lock())

    async def _alone(self, found: Found, wanted: JobUpdate, who: str) -> list[str]:
        async with self.lock(found.row.id):
            if (row := await self.store.jobs.get(found.row.id)) is None:
                raise NotFoundError(f"job {found.row.id} has just been deleted")
            found = found._replace(row=row)
            wanted = await self._with_interpreter(row, wanted)
            changed = self._changed(found, wanted)
            await self._check_named_machines(found, wanted, who)
            revision = Revision(
                job_id=row.id,
                at_us=self.clock.wall_us(),
                user=who,
                terms=changed.terms,
                program=changed.program,
                layers=row.layers,
            )
            opened = await self.job_workspaces.of(found, who) if wanted.rerun else []
            if opened and (wanted.source is not None or wanted.takes_workspace):
                raise ConflictError(
                    f"{found.title} has other code in workspace {opened[0][1].name}",
                    hint="leave out --code, or delete that workspace",
                )
            if "time_s" in changed_fields(wanted) and not wanted.rerun:
                await self._check_time_left(found, revision.terms)
            notes = await self._rerun_notes(found) if wanted.rerun else []
            notes += _own_options(found, changed)
            old_s, new_s = (each.terms.of_task(found.position).time_s for each in (row, changed))
            if new_s != old_s:
                # A bare number means minutes, and "--time 5" must not shorten a run in silence.
                new, old = spell_limit(new_s), spell_limit(old_s)
                notes.append(f"its time limit is {new}, and was {old}")
                notes += self.jobs.allocator.early_end_notes(await self._deadlines_us(changed))
            for each in opened:
                revision, more = await self.job_workspaces.mended(
                    row, revision, each, wanted.as_code or ()
                )
                notes += more
            if wanted.takes_workspace:
                revision = await self._with_workspace(row, revision, notes)
            if wanted.image_id is None:
                await refuse_expired_image(self.store, found.title, revision.layers)
            revision = await self._with_code(row, revision, wanted)
            if wanted.source is not None or wanted.takes_workspace:
                revision, more = await RewrittenFiles(
                    self.store, self.jobs.images, self.jobs.job_layers.fs, self.jobs.copies
                ).give_way(found, revision, is_rerun=wanted.rerun)
                notes += more
            if found.position is not None and revision.layers != row.layers:
                notes.append("all tasks of the array get this code and these packages")
            terms = revision.terms.of_task(found.position)
            notes += await self.jobs.cuda_notes(terms, revision.program, revision.layers)
            if wanted.source is not None or wanted.takes_workspace:
                await self._replace_shared_code(found, revision, wanted)
            await self._store(found, revision, wanted)
            for each in opened:
                await self.job_workspaces.close(each)
            return notes

    async def _replace_shared_code(self, found: Found, new: Revision, wanted: JobUpdate) -> None:
        """Put new code into a job's shared directory, unless the revision will be refused."""
        status = found.row.status
        has_ended = bool(status.ended_at_us or status.is_cancelled)
        if status.state != "running" and (wanted.rerun or not has_ended):
            await self.jobs.shared_directories.replace_code(found.row, new.layers)

    async def _check_named_machines(self, found: Found, wanted: JobUpdate, who: str) -> None:
        """Let only a job's owner name a rented machine, which then gets the job's secrets."""
        if not wanted.hosts or who == found.row.owner:
            return
        for host in await self.store.hosts.all():
            if host.rental is not None and names_of(host, tuple(wanted.hosts)):
                raise PermissionDeniedError(
                    f"only {found.row.owner} can send {found.title} to the rented machine"
                    f" {host.name}, which would get its secrets and its home",
                    hint="--cloud only sends a job there that has neither",
                )

    async def _store(self, found: Found, revision: Revision, wanted: JobUpdate) -> None:
        position = found.position
        has_new_code = revision.layers != found.row.layers
        needs_container = _given(wanted) - WHILE_RUNNING or has_new_code
        concerned = None if has_new_code else position

        def revise(jobs: OpenJobs, job: Job) -> None:
            if needs_container and any(jobs.attempts_of(job, concerned)):
                raise _running_error(found._replace(position=concerned), job, has_new_code)
            # The attempts that have started until now have the earlier options.
            jobs.revise(job, replace(revision, at_us=self.clock.wall_us()), concerned)

        if wanted.rerun:
            await self.jobs.rerun(found, revision.user, revise)
            return
        async with self.job_controller.changing(found.row) as (jobs, job, _):
            has_ended = job.has_ended if position is None else job.task(position).state in ENDED
            if has_ended or job.status.is_cancelled:
                raise ConflictError(
                    f"{found.title} {'has ended' if has_ended else 'is being stopped'}",
                    hint="hostctl job rerun takes the same options, and keeps its files",
                )
            revise(jobs, job)
            jobs.changed(job)

    async def _with_workspace(self, row: JobRow, revision: Revision, notes: list[str]) -> Revision:
        if not row.program.workspace:
            raise InvalidError(f"job {row.id} was submitted without --workspace")
        workspace = await self.jobs.workspaces.find(row.owner, row.program.workspace)
        snapshot = await self.jobs.workspaces.snapshot(workspace)
        notes += [f"it has the present files of workspace {workspace.name}", *snapshot.notes]
        image = ImageId(workspace.request.image_id)
        return replace(
            revision,
            layers=(revision.layers[0], *snapshot.layers, image),
            terms=replace(revision.terms, image_id=image),
            program=replace(revision.program, git=None),
        )

    async def _with_interpreter(self, row: JobRow, wanted: JobUpdate) -> JobUpdate:
        """Let a new command that begins with a script of the job run it as ``submit`` would."""
        if not wanted.command or not (interpreter := interpreter_of(wanted.command[0])):
            return wanted
        path = os.path.normpath(os.path.join(row.program.directory, wanted.command[0]))
        is_own = any(each.path == path for each in wanted.source or ())
        for layer in row.layers[:-1]:
            await self.jobs.job_layers.fs.have_index(layer)
            view = await asyncio.to_thread(view_of, self.jobs.images, layer)
            is_own = is_own or view.tree.lookup(os.fsencode(path)) is not None
        return replace(wanted, command=[*interpreter, *wanted.command]) if is_own else wanted

    async def _with_code(self, row: JobRow, revision: Revision, wanted: JobUpdate) -> Revision:
        if wanted.image_id is None and wanted.source is None:
            return revision
        (code, *middle, image), program = revision.layers, revision.program
        if wanted.image_id is not None and program.workspace:
            raise InvalidError(
                f"job {row.id} has the packages of workspace {program.workspace}",
                hint="install what it needs there, and give --code",
            )
        if wanted.image_id is not None:
            image = await self.jobs.registration.known_image(wanted.image_id, row.owner)
        if wanted.source is not None:
            new = NewJob(
                name=row.name,
                image_id=image,
                command=list(program.command),
                directory=program.directory,
                env=program.env,
                source=wanted.source,
                times_ns=wanted.times_ns or {},
            )
            fresh, _ = await self.jobs.job_layers.job_layers(image, new, row.owner)
            await self.jobs.job_layers.fs.have_index(code)
            images, directory = self.jobs.images, os.fsencode(program.directory)
            code = await asyncio.to_thread(with_new_code, images, (code, fresh, image), directory)
            await self.jobs.copies.secure(images=[code])
            top = f"{program.directory}/"
            kept = [each for each in program.ignored_by_git if not f"{each}/".startswith(top)]
            ignored = tuple(dict.fromkeys([*kept, *(wanted.ignored_by_git or ())]))
            program = replace(program, git=wanted.git, ignored_by_git=ignored)
        terms = replace(revision.terms, image_id=image)
        if wanted.image_id is not None:
            is_owner = is_same_person(revision.user, row.owner)
            options = wanted.image_options if is_owner else None
            program = replace(program, image_options=tuple(options or ()))
        if image != revision.layers[-1]:
            terms, program = replace(terms, recipe=""), replace(program, lost_image="")
        return replace(revision, layers=(code, *middle, image), terms=terms, program=program)

    def _changed(self, found: Found, wanted: JobUpdate) -> JobRow:
        """Return the whole job with the new options, which are checked for each task."""
        row, position = found
        if wanted.command or wanted.env:
            program = replace(row.program, placeholders=placeholders_of(row.program))
            row = row._replace(program=program)
        if position is None:
            for each in row.changed_tasks:
                self._with_options(_as_single(row, each), wanted)
            return for_all_tasks(self._with_options(row, wanted), wanted)
        if wanted.nodes is not None and wanted.nodes > 1 >= row.terms.nodes:
            raise InvalidError(
                f"the tasks of job {row.id} are no gangs, so a single one cannot have --nodes",
                hint=f"give --nodes for the whole array, {row.id}",
            )
        task = self._with_options(_as_single(row, position), wanted)
        return with_task(row, position, task, wanted)

    def _with_options(self, row: JobRow, wanted: JobUpdate) -> JobRow:
        given = _given(wanted)
        if row.program.slurm is not None and given & {"cpu", "gpu", "nodes", "command"}:
            raise InvalidError(
                f"job {row.id} is a Slurm job, whose tasks follow its #SBATCH lines",
                hint="submit it again; its time, memory and earliest start can change",
            )
        if row.terms.is_as_user and given & {"cloud", *_OF_PROGRAM}:
            raise InvalidError(
                f"job {row.id} came from sbatch, and runs with the files of the lab's hosts",
                hint="change its files there; its time, memory and earliest start can change here",
            )
        terms = self._terms(row, wanted)
        if given & _OF_SIZE:
            self.jobs.check_possible(
                request_of(row.id, row.name, row.owner, terms, at_us=0, priority=0, copies=1)
            )
        return row._replace(terms=terms, program=_program(row, wanted, terms))

    def _terms(self, row: JobRow, wanted: JobUpdate) -> JobTerms:
        old = row.terms
        same = ("retries", "begin_at_us", "cpu", "memory_mib", "nodes")
        terms = replace(old, **{name: getattr(wanted, name) for name in _given(wanted) & {*same}})
        if wanted.time_s is not None or wanted.more_time_s is not None:
            time_s = (wanted.time_s or old.time_s) + (wanted.more_time_s or 0)
            if time_s < 0.01:
                raise InvalidError(f"the time limit of job {row.id} would be no time at all")
            terms = replace(terms, time_s=self.jobs.time_limit_s(min(time_s, TIME_S_MAX)))
            if (slurm := row.program.slurm) is not None:
                site = site_of(self.jobs.config.slurm)
                site.check_time(slurm.wishes, terms.work_class, terms.time_s)
        signal = row.program.signal
        if signal is not None and signal.before_s >= terms.time_s != old.time_s:
            raise InvalidError(
                f"--time {spell_limit(terms.time_s)} leaves no time before the job's signal, which"
                f" comes {spell_limit(signal.before_s)} before the limit",
                option="time",
            )
        if wanted.is_resumable is not None or wanted.resume_args is not None:
            terms = replace(terms, is_resumable=bool(wanted.is_resumable or wanted.resume_args))
        if wanted.gpu is not None:
            terms = replace(terms, gpu=tuple(wanted.gpu))
        if wanted.hosts is not None:
            terms = replace(terms, hosts=tuple(wanted.hosts))
        if wanted.labels is not None:
            terms = replace(terms, labels=tuple(sorted(wanted.labels.items())))
        if wanted.cloud is not None:
            terms = replace(terms, cloud=cloud_mode(wanted.cloud, row.program.mounts))
        if terms.cloud == "only" and terms.nodes > 1:
            raise InvalidError("a gang runs on the lab's hosts", hint="give --cloud auto")
        if terms.nodes == 1 < old.nodes and row.status.started_at_us:
            raise InvalidError(
                f"with --nodes 1, job {row.id} would lose the files of its other ranks",
                hint="fetch them with hostctl job get, and submit a new job",
            )
        return terms

    async def _deadlines_us(self, row: JobRow) -> dict[HostId, int]:
        """Return for each host of a job when the last time limit of its attempts there ends."""
        deadlines_us: dict[HostId, int] = {}
        for each in await self.store.jobs.unsettled():
            if each.job_id == row.id and not each.ended_at_us:
                limit_us = round(row.terms.of_task(each.position).time_s * 1e6)
                until_us = (each.began_at_us or self.clock.wall_us()) + limit_us
                deadlines_us[each.host_id] = max(until_us, deadlines_us.get(each.host_id, 0))
        return deadlines_us

    async def _check_time_left(self, found: Found, terms: JobTerms) -> None:
        """Refuse a limit that would end a task at once, or that comes too late for it."""
        row, now_us = found.row, self.clock.wall_us()
        are_over = []
        for each in await self.store.jobs.unsettled():
            if each.job_id != row.id or not each.began_at_us or each.ended_at_us:
                continue
            old_s, new_s = (e.of_task(each.position).time_s for e in (row.terms, terms))
            if new_s == old_s:
                continue
            ran_s = (now_us - each.began_at_us) / 1e6
            if ran_s >= new_s:
                raise InvalidError(
                    f"{found.title} has run for {spell_duration(ran_s)}, so --time"
                    f" {spell_limit(new_s)} would end it at once",
                    hint="the limit counts from its start; --time +2h adds two hours",
                    option="time",
                )
            are_over.append(ran_s >= old_s)
        is_one_task = found.position is not None or not row.terms.array
        if is_one_task and are_over and all(are_over):
            limit = spell_limit(terms.of_task(found.position).time_s)
            raise ConflictError(
                f"{found.title} has reached its time limit already, and is being stopped",
                hint=f"after its end, hostctl job rerun {found.id} --time {limit}"
                " lets it go on from its files",
            )


def _as_single(row: JobRow, position: int) -> JobRow:
    """Return a task with only its own row of ``--each``, so that checks ignore the other rows."""
    task = row.of_task(position)
    if (sweep := row.program.each) is None:
        return task
    own = replace(sweep, rows=[sweep.rows[position]])
    return task._replace(program=replace(task.program, each=own))


def _own_options(found: Found, changed: JobRow) -> list[str]:
    """Return a note if a whole array was named, and some of its tasks differ from it."""
    if found.position is not None or not changed.changed_tasks:
        return []
    return [f"these tasks keep options of their own: {index_text(changed.changed_tasks):.200}"]


def _running_error(found: Found, job: Job, has_new_code: bool) -> ConflictError:
    hint = (
        f"hostctl job cancel {found.id} keeps its files, and hostctl job rerun then takes the"
        " changes"
    )
    if job.terms.array and has_new_code:
        hint = f"all its tasks share their code and packages; {hint}"
    elif job.terms.array and found.position is None:
        states = ("failed", "queued", "held")
        others = (e for state in states for e in job.array.indexes if job.task(e).state == state)
        if (index := next(others, None)) is not None:
            hint = f"name single tasks that do not run, such as {job.id}_{index}; or {hint}"
    return ConflictError(
        f"{found.title} runs, so only its --time and --retries can change", hint=hint
    )


def _resume_args(old: JobProgram, wanted: JobUpdate) -> tuple[str, ...]:
    if wanted.resume_args is not None:
        return tuple(wanted.resume_args)
    return () if wanted.is_resumable is False else old.resume_args


def _program(row: JobRow, wanted: JobUpdate, terms: JobTerms) -> JobProgram:
    old = row.program
    for name in old.each.names if old.each is not None else ():
        if variable_of(name) in (wanted.env or {}):
            raise InvalidError(
                f"--env cannot change {variable_of(name)}, which comes from --each",
                hint="write the other value into --command, or submit a job with it",
            )
    program = replace(
        old,
        command=tuple(wanted.command or old.command),
        resume_args=_resume_args(old, wanted),
        env={**old.env, **(wanted.env or {})},
        grace_s=old.grace_s if wanted.grace_s is None else wanted.grace_s,
        time_text=old.time_text if terms.time_s == row.terms.time_s else "",
    )
    check_program([*program.command, *program.resume_args], program.env)
    check_arguments(program)
    return program
