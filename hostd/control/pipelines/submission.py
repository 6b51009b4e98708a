"""Applies ``--input``, ``--schedule`` and ``--allow-submit`` to the command that adds a job."""

from __future__ import annotations

import posixpath
from collections.abc import Sequence

from msgspec.structs import asdict, replace

from hostd.control.access import things
from hostd.control.jobs.job_views import Found, resolve_job
from hostd.errors import ConflictError, InvalidError, NotFoundError, PermissionDeniedError
from hostd.functions import calendar
from hostd.ids import new_id
from hostd.jobs.job import Job
from hostd.jobs.options import Condition, Dependency, parse_array, parse_dependency
from hostd.jobs.purged_files import purge_notice
from hostd.model import Schedule, VolumeMount
from hostd.model.jobs import JobInput, NewJob
from hostd.shared.units import spell_moment
from hostd.store import Store
from hostd.store.access import rule
from hostd.store.pipelines.pipeline_jobs import AddPipelineJob
from hostd.store.work.job_records import JobRow
from hostd.store.work.jobs import AddJob

RUNS_SEARCHED = 1_000
"""An input looks this many due times back for a run of a scheduled job."""


class AdmittedJob(NewJob, frozen=True, kw_only=True):
    """A new job with what the API has found out about its sender. No client can send these."""

    user_id: str = ""
    submitted_by: str = ""
    reads_all: bool = False
    """The sender may read everybody's jobs."""


async def with_pipeline(store: Store, job: AddJob, wanted: NewJob) -> AddJob:
    """Return the command with the options of pipelines. A job without them keeps its command."""
    options = {"--input": wanted.inputs, "--schedule": wanted.schedule}
    given = [flag for flag, value in options.items() if value]
    given += ["--allow-submit"] * wanted.allow_submit
    if not isinstance(wanted, AdmittedJob):
        if given:
            raise InvalidError(f"{given[0]} is not for a job of sbatch", hint="use hostctl submit")
        return job
    if not (given or wanted.submitted_by):
        return job
    program = replace(
        job.program,
        allow_submit=wanted.allow_submit,
        submitted_by=wanted.submitted_by,
        user_id=wanted.user_id,
    )
    new = AddPipelineJob(**asdict(replace(job, program=program)))
    inputs = await _named_inputs(store, new, wanted.inputs, reads_all=wanted.reads_all)
    if wanted.schedule is None:
        return await with_inputs(store, new, inputs, reads_all=wanted.reads_all)
    template = _as_template(new, wanted.schedule, inputs)
    return replace(template, namesakes=await _replaced_templates(store, template, wanted))


async def _replaced_templates(store: Store, job: AddJob, wanted: NewJob) -> tuple[str, ...]:
    """Return the scheduled job that a new one replaces, because it has its owner and its name."""
    own = [
        row
        for row in await store.schedules.all()
        if row.is_of_job and (row.owner, row.environment) == (job.owner, job.environment)
    ]
    if wanted.has_default_name:
        for other in await store.jobs.by_ids({row.function_id for row in own}):
            if _is_same_schedule(other, job):
                raise ConflictError(
                    f"your scheduled job {other.name} already runs this command at these times",
                    hint=f"--name {other.name} replaces it, and another --name adds a second one",
                    option="name",
                )
    ids = tuple(row.function_id for row in own if row.function == job.name)
    if len(ids) > 1:
        raise ConflictError(
            f"you have several scheduled jobs with the name {job.name}: {', '.join(ids)}",
            hint="cancel those that you no longer need, or give this one another --name",
            option="name",
        )
    return ids


def _is_same_schedule(old: JobRow, new: AddJob) -> bool:
    # The stored command may begin with its image's ENTRYPOINT.
    command = old.program.command[-len(new.program.command) :]
    return (command, old.program.env, old.terms.schedule) == (
        new.program.command,
        new.program.env,
        new.terms.schedule,
    )


async def _named_inputs(
    store: Store, job: AddJob, wanted: Sequence[JobInput], *, reads_all: bool
) -> list[JobInput]:
    """Return the inputs with whole ids, names and paths."""
    inputs, taken = [], [each.path.rstrip("/") for each in job.program.mounts]
    for each in wanted:
        source = await _readable(store, job, each.job, reads_all=reads_all)
        path = posixpath.normpath("/" + (each.path or f"mnt/{source.row.name}").lstrip("/"))
        hint = f"give it another path: --input {each.job}:/mnt/NAME"
        if path == "/" or _is_within(job.program.directory, path):
            raise InvalidError(f"--input at {path} would hide the working directory", hint=hint)
        for other in taken:
            if _is_within(other, path) or _is_within(path, other):
                text = f"--input {each.job} at {path} overlaps what is mounted at {other}"
                raise InvalidError(text, hint=hint, option="input")
        taken.append(path)
        inputs.append(JobInput(job=source.id, path=path, name=source.row.name))
    return inputs


def _is_within(path: str, top: str) -> bool:
    return f"{path}/".startswith(f"{top}/")


def check_input_shared(store: Store, source: Found, reader: str) -> None:
    """Refuse as an input a colleague's job that is not shared with the reader."""
    if not rule.allows(store, job := things.of_job(source.row), reader, "read"):
        error = rule.refusal(store, job, reader, "read")
        raise PermissionDeniedError(f"--input: {error.text}", hint=error.hint, option="input")


async def _readable(store: Store, job: AddJob, ref: str, *, reads_all: bool) -> Found:
    try:
        source = await resolve_job(store, ref, job.owner)
    except (NotFoundError, ConflictError) as error:
        hint = error.hint
        if "/" in ref and isinstance(error, NotFoundError):  # It may be a path, and no OWNER/NAME.
            hint = f"{hint}; the options of your own program go after its name"
        raise type(error)(f"--input: {error.text}", hint=hint, option="input") from None
    row = source.row
    if not reads_all:
        check_input_shared(store, source, job.owner)
    if job.program.submitted_by and row.environment != job.environment:
        raise PermissionDeniedError(
            f"--input: {source.title} is in environment {row.environment}, and this code runs in"
            f" {job.environment}"
        )
    if row.terms.is_as_user:
        raise InvalidError(
            f"--input: {source.title} came from sbatch, so its files are in the hosts' directories",
            hint=f"use --dependency afterok:{source.id} --host-dir {row.program.directory}:ro",
            option="input",
        )
    return source


async def with_inputs(
    store: Store, job: AddPipelineJob, named: Sequence[JobInput], *, reads_all: bool
) -> AddPipelineJob:
    """Return a job that waits for its inputs, and mounts a new volume for each."""
    if not named:
        return job
    conditions, is_any = parse_dependency(job.dependency)
    if is_any:
        text = "--input must wait for its job, so --dependency cannot offer a choice with ?"
        raise InvalidError(text, option="dependency")
    inputs = []
    for each in named:
        ref = await store.schedules.successor(each.job) if job.fire else each.job
        source = await _readable(store, job, ref, reads_all=reads_all)
        if source.row.terms.schedule is not None:
            until_us = job.fire.due_at_us if job.fire else job.at_us
            is_exact = job.fire is not None and job.fire.outcome == "started"
            source = await _run_at(store, source, until_us, is_exact=is_exact)
        inputs.append(replace(each, job=source.id, name=source.row.name))
        kinds = {c.kind for c in conditions if c.target in (source.id, source.row.id)}
        if kinds.isdisjoint(("afterok", "afterany", "afternotok")):
            await _check_may_succeed(store, source)
            conditions += (Condition("afterok", source.row.id, source.position),)
    mounts = [VolumeMount(path=e.path, volume_id=new_id("vo"), read_only=True) for e in inputs]
    return replace(
        job,
        terms=replace(job.terms, has_inputs=True),
        program=replace(job.program, inputs=tuple(inputs), mounts=(*job.program.mounts, *mounts)),
        dependency=str(parse_dependency(str(Dependency(conditions)))),  # This checks its length.
        status=replace(job.status, is_released=False),
    )


async def _run_at(store: Store, template: Found, until_us: int, *, is_exact: bool) -> Found:
    """Return the latest run of a scheduled job that was due until a time.

    Args:
        is_exact: no earlier run may stand in for a due time that has none. Otherwise the run of a
            second schedule would succeed for its own day with the data of another.
    """
    runs = await store.schedule_runs.between(template.row.id, 0, until_us, limit=RUNS_SEARCHED)
    schedule = await store.schedules.get(template.row.id)
    if is_exact and schedule is not None:
        runs = runs[:1]
        # Before its creation, a schedule has rows only for the times that were backfilled.
        if runs and calendar.due_times(
            schedule.schedule,
            anchor_us=schedule.anchor_us,
            after_us=runs[0].due_at_us,
            last_us=min(until_us, schedule.created_us),
            limit=1,
        ):
            runs = []
    for run in runs:
        if run.run_id and (row := await store.jobs.get(run.run_id)) is not None:
            return template._replace(row=row)
    command = f"hostctl schedule run {template.row.name}"
    raise ConflictError(
        f"--input: the schedule of {template.title} has no run" + " for that time" * is_exact,
        hint=f"{command} --from makes up for it first" if is_exact else f"{command} starts one",
        option="input",
    )


async def _check_may_succeed(store: Store, source: Found) -> None:
    state = source.row.status.state
    if source.position is not None:
        task = await store.jobs.task(source.row.id, source.position)
        state = Job(source.row, filter(None, [task])).task(source.position).state
    if state in ("failed", "cancelled"):
        raise ConflictError(
            f"--input: {source.title} {'has failed' if state == 'failed' else 'was cancelled'}",
            hint=f"add --dependency afterany:{source.id} to read its files all the same",
            option="input",
        )


def _as_template(
    job: AddPipelineJob, schedule: Schedule, inputs: Sequence[JobInput]
) -> AddPipelineJob:
    try:
        calendar.check(schedule)
    except InvalidError as error:
        raise InvalidError(
            f"--schedule: {error.text}", hint=error.hint, option="schedule"
        ) from None
    if job.dependency or job.terms.begin_at_us or job.status.is_held:
        raise InvalidError(
            "--schedule cannot be given with --dependency, --begin or --hold",
            hint="--input waits for another job, and hostctl schedule pause holds the runs back",
            option="schedule",
        )
    tasks = len(parse_array(job.terms.array).indexes)
    reason = "is a scheduled job"
    return replace(
        job,
        terms=replace(job.terms, schedule=schedule),
        program=replace(job.program, inputs=tuple(inputs)),
        status=replace(
            job.status, state="held", is_held=True, reason=reason, counts={"held": tasks}
        ),
    )


def pipeline_notes(job: AddJob, wanted: NewJob) -> list[str]:
    """Return what the owner of a new job has not said, and should know."""
    notes = [
        f"the files of job {each.name} will be at {each.path}"
        for each, given in zip(job.program.inputs, wanted.inputs, strict=True)
        if not given.path
    ]
    if isinstance(job, AddPipelineJob) and job.namesakes:
        notes.append(
            f"it replaces the scheduled job {job.namesakes[0]}, and keeps its history and its"
            f" sharing; hostctl schedule list shows when it is due next"
        )
    elif (schedule := job.terms.schedule) is not None:
        due_us = calendar.next_due_us(schedule, anchor_us=job.at_us, after_us=job.at_us)
        notes.append(
            f"its first run is due at {spell_moment(due_us / 1e6)}; hostctl schedule run"
            f" {job.name} tries it now, and hostctl job cancel {job.name} ends the schedule"
        )
    return notes


async def input_notes(store: Store, job: AddJob) -> list[str]:
    """Return a note for each volume in which an input's job may leave results that are missed."""
    notes = []
    own = {each.volume_id for each in job.program.mounts if isinstance(each, VolumeMount)}
    for each in job.program.inputs:
        found = await resolve_job(store, each.job)
        if purged := await purge_notice(store, *found):
            notes.append(f"warning: --input: {purged}")
        source = found.row.program
        for mount in source.mounts:
            if not isinstance(mount, VolumeMount) or mount.read_only or mount.volume_id in own:
                continue
            volume = await store.objects.find(mount.volume_id)
            if volume is not None and mount.path != source.directory:
                notes.append(
                    f"what job {each.name} writes to its volume at {mount.path} is not part of"
                    f" --input; --volume {volume.name}:{mount.path}:ro mounts that"
                )
    return notes


def refuse_template(found: Found, what: str) -> None:
    """Refuse what would run the template of a schedule itself, or wait for its end."""
    if found.row.terms.schedule is not None:
        template = found.row.program.template_id
        state = "was refused by its schedule" if template else "is a scheduled job"
        run = f"hostctl schedule run, pause and resume take {template or found.row.name}"
        raise ConflictError(
            f"{found.title} {state}, so {what} does not apply to it",
            hint="submit it again" if found.row.status.ended_at_us and not template else run,
        )
