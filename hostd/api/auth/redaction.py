"""Takes out of the records of work what only its readers may see (docs/reference/access.md).

Everybody sees the queue: who runs what name, where, for how long, and why it waits. Commands,
errors and progress are left out for others. A reason may quote a program, so it is kept only where
the scheduler has written it.
"""

from __future__ import annotations

import msgspec
from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.ownership import access_to, is_exempt, may_access
from hostd.api.auth.parts import auth_parts
from hostd.control.access import things
from hostd.model import AppInfo, CallDetails, CallInfo, ContainerInfo
from hostd.model.base import Reply
from hostd.model.builds import BuildInfo
from hostd.model.jobs import JobDetails, JobInfo
from hostd.model.slurm import SlurmTask
from hostd.model.work import WorkInfo
from hostd.shared.addresses import hide_passwords
from hostd.store.access.rule import Thing
from hostd.store.work.job_records import JobRow


def job_for[J: JobInfo](request: web.Request, job: J) -> J:
    """Return a job as who asks may see it."""
    access = access_to(request, things.of_job_info(job))
    if access == "own":
        return job if job.access == access else replace(job, access=access)
    if access != "none":
        return replace(job, command=[hide_passwords(each) for each in job.command], access=access)
    shown = replace(
        job,
        command=[],
        progress=None,
        warnings=[],
        warning_codes=[],
        is_withheld=True,
        access=access,
    )
    if job.state == "running":
        where = f" on {', '.join(job.hosts)}" if job.hosts else ""
        shown = replace(shown, reason=f"it runs{where}", remark="")
    elif job.state not in ("queued", "held"):
        shown = replace(shown, reason=_end_of(job), remark=None)
    if not isinstance(shown, JobDetails):
        return shown
    return replace(
        shown,
        directory="",
        env=[],
        workspace="",
        resume_args=[],
        stated_score="",
        values={},
        attempts=[replace(each, reason="", progress=None) for each in shown.attempts],
        causes=[],
        notes=[],
    )


def _end_of(job: JobInfo) -> str:
    ends = {"timed_out": "reached its time limit", "out_of_memory": "ran out of memory"}
    if job.state == "failed":
        return ends.get(job.outcome or "", "failed")
    return "was cancelled" if job.state == "cancelled" else job.state


def slurm_task_for(request: web.Request, task: SlurmTask, job: Thing) -> SlurmTask:
    """Return a task of a job as who asks may see it."""
    if may_access(request, job, "see"):
        return replace(task, command=hide_passwords(task.command))
    why = task.why if task.state == "PENDING" else ""
    return replace(
        task, command="", comment="", directory="", stdin="", stdout="", stderr="", why=why
    )


def may_see_call(request: web.Request, call: CallInfo | None) -> bool:
    """Return whether who asks may see a call's log and error. None is a call without a record."""
    if is_exempt(request):
        return True
    parts = auth_parts(request)
    return call is not None and may_access(
        request, things.of_call(parts.store, parts.dispatcher, call), "see"
    )


def call_for[C: CallInfo](request: web.Request, call: C) -> C:
    """Return a call as who asks may see it."""
    if may_see_call(request, call):
        return call
    shown = replace(call, error=None, why="")
    if not isinstance(shown, CallDetails):
        return shown
    return replace(shown, callback=None, attempts=[replace(e, reason="") for e in shown.attempts])


def app_for(request: web.Request, app: AppInfo) -> AppInfo:
    """Return an app as who asks may see it."""
    if may_access(request, things.of_app(auth_parts(request).store, app), "see"):
        return app
    functions = [replace(each, methods=[]) for each in app.functions]
    return replace(app, functions=functions, tags={}, reason="")


def build_for(request: web.Request, build: BuildInfo) -> BuildInfo:
    """Return a build as who asks may see it."""
    if may_access(request, things.of_build(auth_parts(request).store, build), "see"):
        return build
    return replace(build, steps=[], error="", hint="", output=[], is_withheld=True)


def container_for(request: web.Request, container: ContainerInfo) -> ContainerInfo:
    """Return a container as who asks may see it."""
    owner = things.holder(auth_parts(request).store, container.owner, container.started_at_us)
    thing = Thing("container", container.app_id or container.id, "", owner)
    return container if may_access(request, thing, "see") else replace(container, reason="")


def work_for(request: web.Request, work: WorkInfo, thing: Thing) -> WorkInfo:
    """Return work of any kind as who asks may see it."""
    is_from_scheduler = work.state in ("queued", "held") and work.kind != "call"
    if is_from_scheduler or may_access(request, thing, "see"):
        return work
    return replace(work, reason="")


def _without_passwords(value: object) -> object:
    if isinstance(value, dict):
        return {key: _without_passwords(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_without_passwords(each) for each in value]
    return hide_passwords(value) if isinstance(value, str) else value


def record_for[R: Reply](request: web.Request, record: R, *jobs: JobRow) -> R:
    """Return a record that quotes jobs' commands, with passwords only if who asks owns them all."""
    if all(may_access(request, things.of_job(each), "own") for each in jobs):
        return record
    return msgspec.convert(_without_passwords(msgspec.to_builtins(record)), type(record))
