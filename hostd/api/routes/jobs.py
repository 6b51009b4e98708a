"""Routes for batch jobs."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from typing import get_args

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import Who, caller_of, owner_of
from hostd.api.auth.border import own_job
from hostd.api.auth.job_access import (
    admitted,
    check_may_queue,
    checked_job,
    is_named_reader,
    job_reader,
    new_job,
)
from hostd.api.auth.names import requested_job
from hostd.api.auth.owner_rules import check_build
from hostd.api.auth.ownership import check_objects, check_owner
from hostd.api.auth.redaction import job_for
from hostd.api.auth.unix_identity import (
    author_of,
    check_account_owner,
    check_home_owner,
    has_host_directories,
)
from hostd.api.route import IS_LEADERLESS, LINES, body_of, line_of, reply, route, start_lines
from hostd.api.routes.calls import number_of
from hostd.api.routes.events import add_to_event, note_about, note_change
from hostd.api.routes.volume_conflicts import with_conflicts
from hostd.api.shared_views import shared_view
from hostd.config import Config
from hostd.control.jobs.build_logs import BuildLog, BuildLogs
from hostd.control.jobs.expired_images import refuse_expired_image
from hostd.control.jobs.file_purges import FilePurges
from hostd.control.jobs.job_updates import JobUpdates, changes_program
from hostd.control.jobs.job_views import Found, JobFilter, JobViews
from hostd.control.jobs.job_workspaces import JobWorkspaces
from hostd.control.jobs.jobs import Jobs
from hostd.control.notify.notifier import notes_on
from hostd.control.notify.notify_targets import check_notify
from hostd.control.pipelines.scheduled_jobs import ScheduledJobs
from hostd.control.storage.accounts.accounts import StorageAccounts
from hostd.control.storage.attempt_release import AttemptRelease
from hostd.control.work.slurm_jobs import SlurmJobs
from hostd.errors import InvalidError
from hostd.functions.schedules import Schedules
from hostd.jobs.controller import JobController
from hostd.jobs.purged_files import purge_notice
from hostd.model.job_builds import JobBuildEvent
from hostd.model.jobs import (
    JobDetails,
    JobList,
    JobPriority,
    JobsCancelled,
    JobSelection,
    JobState,
    JobUpdate,
    NewJob,
)
from hostd.model.sharing import Access
from hostd.model.workspaces import WorkspaceInfo
from hostd.store import Store

LIMIT_DEFAULT, LIMIT_MAX = 100, 10_000
WAIT_S_MAX = 55

_NOTED_OPTIONS = (
    "priority", "time_s", "begin_at_us", "cpu", "memory_mib", "gpu", "nodes", "retries",
    "is_resumable", "grace_s", "cloud", "image_id", "code_id",
)  # fmt: skip


@route(
    "POST /jobs",
    public=True,
    reads_volumes=True,
    reply=JobDetails,
    query=(
        ("dry_run", "1: only check it; its image and files need not be there"),
        ("check_program", "1: refuse it if its image and files lack the command's program"),
    ),
    containers=new_job,
    event="submitted {}",
)
async def submit_job(
    config: Config,
    jobs: Jobs,
    slurm_jobs: SlurmJobs,
    schedules: Schedules,
    scheduled_jobs: ScheduledJobs,
    accounts: StorageAccounts,
    request: web.Request,
    wanted: NewJob,
) -> web.Response:
    """Submit a job."""
    if wanted.slurm is None:  # Else mail that cannot be sent is a note.
        check_notify(config, wanted.notify)
    wanted = await admitted(request, wanted)
    if wanted.recipe is not None:
        for each in wanted.recipe.requests():
            await check_build(request, each)
    await accounts.count_ended_jobs(owner_of(request))
    is_dry = request.query.get("dry_run") == "1"
    if wanted.slurm is None:
        checks = request.query.get("check_program") == "1"
        job = await jobs.submit(wanted, author_of(request), is_dry=is_dry, checks_program=checks)
    else:
        job = await slurm_jobs.submit(wanted, author_of(request), None, is_dry=is_dry)
    if wanted.schedule is not None:
        schedules.look()
        if not is_dry:
            await scheduled_jobs.end_replaced(job.id)
    # Code in containers has its own rules for builds. The image of a scheduled job is built first,
    # so that a build that fails neither goes unseen nor replaces a schedule that works.
    elif is_dry and caller_of(request) is None:
        job = replace(job, takes_recipe=True)
    return reply(job, status=200 if is_dry else 201)


@route(
    "GET /jobs",
    public=True,
    without_leader=True,
    query=(
        ("mine", "1: only those of who asks"),
        ("owner", "only those of this user"),
        ("name", "only those with this name"),
        ("text", "only those with this in name or owner, or with six or more digits of an id"),
        ("state", "only those that are so"),
        ("all", "1: also those that have ended"),
        ("limit", "how many, 10,000 at most"),
    ),
)
async def show_queue(store: Store, job_views: JobViews, request: web.Request) -> JobList:
    """List the jobs that run and wait."""
    query = request.query
    if (state := query.get("state", "")) not in ("", *get_args(JobState)):
        raise InvalidError(f"state is {state[:40]!r}, expected {', '.join(get_args(JobState))}")
    wanted = JobFilter(
        owner=owner_of(request) if query.get("mine") == "1" else query.get("owner") or None,
        name=query.get("name") or None,
        text=query.get("text", ""),
        state=state,
    )
    limit, ended = number_of(request, "limit", LIMIT_DEFAULT, LIMIT_MAX), query.get("all") == "1"
    found = await shared_view(
        request,
        lambda: job_views.list_jobs(
            wanted, ended=ended, limit=limit, is_leaderless=IS_LEADERLESS in request
        ),
        wanted.owner,
    )
    items = await with_conflicts(store, request, found.items)
    return replace(found, items=[job_for(request, each) for each in items])


@route(
    "GET /jobs/{id}",
    public=True,
    without_leader=True,
    reports_writes=True,
    query=(("wait_s", "answer when it has ended, or after so many seconds, 55 at most"),),
    containers=own_job,
)
async def show_job(
    store: Store,
    job_controller: JobController,
    job_views: JobViews,
    jobs: Jobs,
    request: web.Request,
    ref: str,
) -> JobDetails:
    """Show a job, or a task of an array."""
    text = request.query.get("wait_s", "0")
    if not re.fullmatch(r"[0-9]{1,2}(\.[0-9]*)?", text) or (wait_s := float(text)) > WAIT_S_MAX:
        raise InvalidError(f"wait_s is {text[:40]!r}, expected 0 to {WAIT_S_MAX}")
    found = await requested_job(store, request, ref)
    if not found.row.status.ended_at_us and IS_LEADERLESS in request:
        await asyncio.sleep(wait_s)  # No job ends without a leader, whose return interrupts this.
    elif not found.row.status.ended_at_us:
        await job_controller.ready()
        if wait_s:
            await jobs.wait_end(found, wait_s)
    (details,) = await with_conflicts(store, request, [await job_views.details_of(found)])
    if not wait_s and details.owner == owner_of(request):
        details = replace(details, notes=await notes_on(store, found.row))
    if deleted := await store.earlier_attempts.notices(found.row.id, found.position):
        details = replace(details, notes=[*details.notes, *deleted])
    if purged := await purge_notice(store, *found):
        details = replace(details, notes=[*details.notes, purged])
    is_by_name = is_named_reader(store, request, found.row)
    return job_for(request, replace(details, is_shared_by_name=is_by_name))


@route(
    "GET /jobs/{id}/build",
    public=True,
    reply=JobBuildEvent,
    media=LINES,
    rule=job_reader,
    query=(("agent", "1: the job's owner answers the questions of its steps to an SSH agent"),),
)
async def follow_job_build(
    store: Store,
    job_controller: JobController,
    build_logs: BuildLogs,
    request: web.Request,
    ref: str,
) -> web.StreamResponse:
    """Follow the build of a job's image, from its start until the job has an image or has ended.

    The build goes on without a reader, unless it needs an SSH agent.
    """
    row = (await requested_job(store, request, ref)).row
    await job_controller.catch_up()
    log = await build_logs.find(row.id)
    if log is None or log.is_interrupted:
        log = BuildLog.of_outcome(await store.jobs.get(row.id) or row)
    lends_agent = request.query.get("agent") == "1" and row.owner == author_of(request)
    response = await start_lines(request)
    log.agent_readers += lends_agent
    try:
        async with aclosing(log.read()) as pages:
            async for page in pages:
                await response.write(b"".join(map(line_of, page)))
    finally:
        log.agent_readers -= lends_agent
    await response.write_eof()
    return response


async def _job(store: Store, request: web.Request, needed: Access) -> Found:
    return await checked_job(store, request, request.match_info["id"], needed)


@route("POST /jobs/{id}/cancel", public=True, containers=own_job, event="cancelled job {}")
async def cancel_job(
    store: Store, job_views: JobViews, jobs: Jobs, request: web.Request
) -> JobDetails:
    """Cancel a job."""
    await jobs.cancel(found := await _job(store, request, "change"), owner_of(request))
    return await job_views.details_of(found, forecasts=False)


@route("POST /jobs/{id}/purge", public=False, grows=True, event="purged job {}")
async def purge_job(
    store: Store, job_views: JobViews, jobs: Jobs, purges: FilePurges, request: web.Request
) -> JobDetails:
    """Delete a job that has ended, with its files and its log. Of a task, only the files go."""
    details = await job_views.details_of(
        found := await _job(store, request, "own"), forecasts=False
    )
    if found.position is not None:
        return replace(details, notes=await purges.purge(found, owner_of(request)))
    await jobs.purge(found.row.id)
    return details


@route("POST /jobs/{id}/purge-files", public=False, grows=True, event="purged the files of job {}")
async def purge_job_files(
    store: Store, job_views: JobViews, purges: FilePurges, request: web.Request
) -> JobDetails:
    """Delete the files of a job or task that has ended. Its numbers and its log stay."""
    found = await _job(store, request, "own")
    notes = await purges.purge(found, owner_of(request))
    return replace(await job_views.details_of(found, forecasts=False), notes=notes)


@route(
    "POST /jobs/{id}/purge-attempts",
    public=False,
    grows=True,
    event="purged the earlier attempts of job {}",
)
async def purge_earlier_attempts(
    store: Store, job_views: JobViews, release: AttemptRelease, request: web.Request
) -> JobDetails:
    """Delete the files of a job's earlier attempts. Its newest files and its log stay."""
    found = await _job(store, request, "own")
    had_files = await release.purge(found.row.id, found.position, owner_of(request) or "an admin")
    details = await job_views.details_of(found, forecasts=False)
    return replace(details, notes=[] if had_files else ["it had no files of earlier attempts"])


@route("POST /jobs/{id}/hold", public=False, event="held job {}")
async def hold_job(
    store: Store, job_views: JobViews, jobs: Jobs, request: web.Request
) -> JobDetails:
    """Keep a job from starting."""
    await jobs.hold(found := await _job(store, request, "change"), owner_of(request))
    return await job_views.details_of(found, forecasts=False)


@route("POST /jobs/{id}/release", public=False, reads_volumes=True, event="released job {}")
async def release_job(
    store: Store, job_views: JobViews, jobs: Jobs, request: web.Request
) -> JobDetails:
    """Let a held job start."""
    found = await _job(store, request, "change")
    await check_may_queue(request, found)
    await jobs.release(found)
    return await job_views.details_of(found, forecasts=False)


@route(
    "POST /jobs/{id}/rerun",
    public=False,
    reads_volumes=True,
    containers=own_job,
    event="reran job {}",
)
async def rerun_job(
    store: Store, job_views: JobViews, job_updates: JobUpdates, request: web.Request
) -> JobDetails:
    """Run a job again, with what was changed in its workspace if it has one."""
    found = await _job(store, request, "change")
    await check_may_queue(request, found)
    notes = await job_updates.update(found, JobUpdate(rerun=True), owner_of(request))
    return replace(await job_views.details_of(found, forecasts=False), notes=notes)


@route("POST /jobs/{id}/open", public=False, grows=True, event="opened job {} in a workspace")
async def open_job(
    store: Store, job_workspaces: JobWorkspaces, request: web.Request, who: Who
) -> WorkspaceInfo:
    """Create a workspace with the image, files and mounts of an ended job, without starting it."""
    await check_may_change_program(request, found := await _job(store, request, "own"))
    await refuse_expired_image(store, found.title, found.row.layers)
    return await job_workspaces.open(found, who)


@route(
    "POST /jobs/{id}/update",
    public=False,
    reads_volumes=True,
    request=JobUpdate,
    event="changed job {}",
)
async def update_job(
    store: Store, job_views: JobViews, job_updates: JobUpdates, request: web.Request
) -> JobDetails:
    """Change the time limit or other options of a job, and perhaps run it again."""
    found, wanted = await _job(store, request, "change"), await body_of(request, JobUpdate)
    if changes_program(wanted):
        await check_may_change_program(request, found)
    if (wanted.cloud, wanted.hosts, wanted.labels) != (None, None, None):
        check_owner(request, found.row.owner, f"the choice of hosts for {found.title}")
    if wanted.rerun:
        await check_may_queue(request, found)
    async with noting_job_changes(store, job_views, request, found):
        notes = await job_updates.update(found, wanted, owner_of(request))
    return replace(await job_views.details_of(found, forecasts=False), notes=notes)


@asynccontextmanager
async def noting_job_changes(
    store: Store, job_views: JobViews, request: web.Request, found: Found
) -> AsyncIterator[None]:
    """Record in a request's event which options of a job or task the block changes."""
    old = await job_views.details_of(found, forecasts=False, with_tasks=False)
    yield
    if (row := await store.jobs.get(found.row.id)) is None:
        return
    new = await job_views.details_of(found._replace(row=row), forecasts=False, with_tasks=False)
    for name in _NOTED_OPTIONS:
        note_change(request, name, getattr(old, name), getattr(new, name))
    for name in ("command", "resume_args"):
        note_change(request, name, getattr(old, name), getattr(new, name), is_private=True)
    # These are only the names of the variables, whose values may be secrets.
    note_change(request, "variables", old.env, new.env, is_private=True)


async def check_may_change_program(request: web.Request, found: Found) -> None:
    """Refuse to run other code with secrets, volumes or an account that the caller may not use."""
    program = found.row.program
    check_owner(request, found.row.owner, f"the code of {found.title}")
    check_home_owner(request, found.row)
    await check_objects(request, program.secrets, program.mounts)
    if has_host_directories(program.mounts):
        check_account_owner(request, found.row.owner, found.title)


@route(
    "POST /jobs/{id}/priority",
    public=False,
    request=JobPriority,
    event="changed the priority of job {}",
)
async def set_job_priority(
    store: Store, job_views: JobViews, jobs: Jobs, request: web.Request
) -> JobDetails:
    """Change the priority of a job."""
    found, wanted = await _job(store, request, "change"), await body_of(request, JobPriority)
    async with noting_job_changes(store, job_views, request, found):
        await jobs.set_priority(found, wanted.priority)
    return await job_views.details_of(found, forecasts=False)


@route("POST /jobs/cancel", public=False, event="cancelled jobs by their owner or name")
async def cancel_jobs(jobs: Jobs, request: web.Request, chosen: JobSelection) -> JobsCancelled:
    """Cancel the jobs of a user or a name."""
    who = owner_of(request)
    if chosen == JobSelection():
        raise InvalidError("the request names no jobs", hint="give mine, owner or name")
    wanted = JobFilter(owner=who if chosen.mine else chosen.owner, name=chosen.name)
    note_about(request, wanted.owner or "", wanted.name or "")
    add_to_event(request, f": owner {wanted.owner or 'any'}, name {wanted.name or 'any'}")
    ids = await jobs.cancel_all(
        wanted, who, lambda job: check_owner(request, job.owner, f"job {job.name} ({job.id})")
    )
    return JobsCancelled(ids=ids, stopping=jobs.still_open(ids))
