"""Routes for Slurm's commands (hostd/slurm). Jobs have decimal ids here: ``12``, ``12_3``."""

from __future__ import annotations

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import Owner, Who, caller_of, identity_of
from hostd.api.auth.job_access import check_may_queue
from hostd.api.auth.ownership import acts_for, may_access
from hostd.api.auth.redaction import slurm_task_for
from hostd.api.route import body_of, reply, reply_list, route, whole_number
from hostd.api.routes.jobs import noting_job_changes
from hostd.clock import Clock
from hostd.config import Config
from hostd.control.access import things
from hostd.control.jobs.job_updates import JobUpdates
from hostd.control.jobs.job_views import Found, JobViews
from hostd.control.jobs.jobs import Jobs
from hostd.control.work.slurm_hosts import SlurmHosts
from hostd.control.work.slurm_jobs import SlurmJobs, find
from hostd.control.work.slurm_views import Place, SlurmViews
from hostd.errors import InvalidError, PermissionDeniedError
from hostd.ids import ContainerId
from hostd.model import may
from hostd.model.jobs import JobPriority, JobUpdate, NewJob
from hostd.model.slurm import (
    SlurmCluster,
    SlurmImage,
    SlurmImageWanted,
    SlurmProgress,
    SlurmSignal,
    SlurmSubmitted,
    SlurmTask,
)
from hostd.store import Store
from hostd.store.work.job_pages import JobPeriod

WAIT_S_MAX = 30
TIME_MAX_S = 10**12
_OF_SCONTROL = ("time_s", "more_time_s", "begin_at_us", "memory_mib")
_NOT_AS_USER = ("image_id", "source", "env", "secrets", "mounts", "hosts", "rdma")


async def itself(store: Store, request: web.Request, caller: ContainerId) -> None:
    """Let a job of ``hostctl submit --slurm`` ask about itself, and about no other job."""
    attempt, ref = await store.jobs.attempt(caller), request.match_info.get("id")
    named = {
        (await find(store, e)).row.id for e in ([ref] if ref else request.query.getall("id", []))
    }
    if attempt is None or named != {attempt.job_id}:
        raise PermissionDeniedError(
            "a job in an image may ask only about itself", hint="name $SLURM_JOB_ID"
        )


@route(
    "POST /slurm/jobs",
    public=False,
    request=NewJob,
    reply=SlurmSubmitted,
    query=(("dry_run", "1: only check it"),),
    event="submitted job {} with Slurm's commands",
)
async def submit_slurm_job(
    store: Store, slurm_jobs: SlurmJobs, request: web.Request
) -> web.Response:
    """Submit a job that runs as the Unix user who asks."""
    who = identity_of(request)
    if who.unix is None:
        raise PermissionDeniedError(
            "only sbatch and srun on a host can tell as which Unix user a job runs",
            hint="hostctl submit --slurm runs a script in an image",
        )
    wanted = await body_of(request, NewJob)
    if wanted.slurm is None or any(getattr(wanted, name) for name in _NOT_AS_USER):
        raise InvalidError(f"such a job has the field slurm, and none of {', '.join(_NOT_AS_USER)}")
    if wanted.work_class == "urgent" and not may(who.role, "operator"):
        raise PermissionDeniedError("--qos=urgent is for operators", hint="--nice orders your jobs")
    is_dry = request.query.get("dry_run") == "1"
    job = await slurm_jobs.submit(wanted, who.name, who.unix, is_dry=is_dry)
    row = await store.jobs.get(job.id)
    answer = SlurmSubmitted(id=str(row.number if row else 0), notes=job.notes)
    return reply(answer, status=200 if is_dry else 201)


@route(
    "GET /slurm/jobs",
    public=False,
    query=(
        ("id", "only this job or task; repeatable, as are user and name"),
        ("user", "only those of this user"),
        ("name", "only those with this name"),
        ("since", "also those that have ended since this Unix time"),
        ("until", "only those that were submitted by this Unix time"),
        ("ended_as", "of the ended ones, only those with a task in this state; repeatable"),
        ("forecast", "1: with their expected starts"),
        ("cursor", "next_cursor of the reply before"),
    ),
    reply=SlurmTask,
    many=True,
    containers=itself,
)
async def list_slurm_jobs(
    store: Store, clock: Clock, slurm_views: SlurmViews, request: web.Request
) -> web.Response:
    """List jobs page by page, for squeue and sacct."""
    query = request.query
    now_s = clock.wall_us() // 10**6
    until_s = whole_number("until", query.get("until", str(TIME_MAX_S)), TIME_MAX_S)
    period = JobPeriod(
        since_us=whole_number("since", query.get("since", str(now_s)), TIME_MAX_S) * 10**6,
        until_us=(until_s + 1) * 10**6 - 1,
        owners=query.getall("user", []),
        names=query.getall("name", []),
        task_states=query.getall("ended_as", []),
    )
    job, _, task = query.get("cursor", "0_0").partition("_")
    start = Place(whole_number("cursor", job, 10**15), whole_number("cursor", task, 10**15))
    tasks, following = await slurm_views.list_tasks(period, query.getall("id", []), start)
    if query.get("forecast") == "1":
        tasks = await slurm_views.with_forecasts(tasks)
    others = {each.hostd_id for each in tasks if not acts_for(request, each.user)}
    jobs = {row.id: things.of_job(row) for row in await store.jobs.by_ids(others)}
    shown = [
        slurm_task_for(request, each, jobs[each.hostd_id]) if each.hostd_id in others else each
        for each in tasks
        if each.hostd_id in jobs or each.hostd_id not in others
    ]
    return reply_list(shown, f"{following.job}_{following.task}" if following else None)


@route(
    "GET /slurm/jobs/{id}",
    public=False,
    query=(("wait", "start or end: answer after that"), ("wait_s", "or after so long, 30 at most")),
)
async def show_slurm_job(
    store: Store, slurm_views: SlurmViews, request: web.Request, ref: str
) -> SlurmProgress:
    """Show where a job runs or how it has ended, for srun."""
    event = request.query.get("wait")
    if event not in (None, "start", "end"):
        raise InvalidError(f"wait is {event!r:.40}, expected start or end")
    wait_s = whole_number("wait_s", request.query.get("wait_s", str(WAIT_S_MAX)), WAIT_S_MAX)
    found = await find(store, ref)
    user = identity_of(request).unix
    progress = await slurm_views.progress(found, user, event or "", wait_s)
    is_reader = may_access(request, things.of_job(found.row), "see")
    return progress if is_reader else replace(progress, why="")


@route("GET /slurm/cluster", public=False)
async def show_slurm_cluster(
    config: Config, store: Store, slurm_hosts: SlurmHosts, who: Who
) -> SlurmCluster:
    """Show the hosts, for sinfo."""
    return SlurmCluster(
        nodes=slurm_hosts.list_nodes(),
        partitions=slurm_hosts.list_partitions(),
        limit_s=round(config.limits.job_hours_max * 3_600),
        accounts=await store.shares.groups(),
        is_operator=may(who.role, "operator"),
    )


async def _own(store: Store, request: web.Request, ref: str) -> Found:
    """Also where all is shared: any Unix user of a host may ask."""
    found = await find(store, ref)
    if caller_of(request) is not None:  # The route's guard has checked it.
        return found
    who = identity_of(request)
    if found.row.owner != who.name and not may(who.role, "operator"):
        raise PermissionDeniedError("Access/permission denied")
    return found


@route("POST /slurm/jobs/{id}/cancel", public=False, containers=itself, event="cancelled job {}")
async def cancel_slurm_job(
    store: Store, slurm_jobs: SlurmJobs, request: web.Request, who: Owner, ref: str
) -> SlurmSubmitted:
    """Cancel a job, for scancel."""
    await slurm_jobs.cancel(await _own(store, request, ref), who)
    return SlurmSubmitted(id=ref)


@route(
    "POST /slurm/jobs/{id}/signal",
    public=False,
    request=SlurmSignal,
    containers=itself,
    event="signalled job {}",
)
async def signal_slurm_job(
    store: Store, slurm_jobs: SlurmJobs, request: web.Request, ref: str
) -> SlurmSubmitted:
    """Signal a job, for scancel."""
    found, wanted = await _own(store, request, ref), await body_of(request, SlurmSignal)
    await slurm_jobs.signal(found, wanted)
    return SlurmSubmitted(id=ref)


@route("POST /slurm/jobs/{id}/requeue", public=False, containers=itself, event="requeued job {}")
async def requeue_slurm_job(
    store: Store, slurm_jobs: SlurmJobs, request: web.Request, who: Owner, ref: str
) -> SlurmSubmitted:
    """Start a job again, for scontrol."""
    found = await _own(store, request, ref)
    await check_may_queue(request, found)
    await slurm_jobs.requeue(found, who)
    return SlurmSubmitted(id=ref)


@route("POST /slurm/jobs/{id}/hold", public=False, event="held job {}")
async def hold_slurm_job(
    store: Store, jobs: Jobs, request: web.Request, who: Owner, ref: str
) -> SlurmSubmitted:
    """Keep a job from starting, for scontrol."""
    await jobs.hold(await _own(store, request, ref), who)
    return SlurmSubmitted(id=ref)


@route("POST /slurm/jobs/{id}/release", public=False, event="released job {}")
async def release_slurm_job(
    store: Store, jobs: Jobs, request: web.Request, ref: str
) -> SlurmSubmitted:
    """Let a held job start, for scontrol."""
    found = await _own(store, request, ref)
    await check_may_queue(request, found)
    await jobs.release(found)
    return SlurmSubmitted(id=ref)


@route(
    "POST /slurm/jobs/{id}/priority",
    public=False,
    request=JobPriority,
    event="changed the priority of job {}",
)
async def set_slurm_priority(
    store: Store, job_views: JobViews, jobs: Jobs, request: web.Request, ref: str
) -> SlurmSubmitted:
    """Change a job's priority, for scontrol."""
    found, wanted = await _own(store, request, ref), await body_of(request, JobPriority)
    async with noting_job_changes(store, job_views, request, found):
        await jobs.set_priority(found, wanted.priority)
    return SlurmSubmitted(id=ref)


@route("POST /slurm/jobs/{id}/update", public=False, request=JobUpdate, event="changed job {}")
async def update_slurm_job(
    store: Store,
    job_views: JobViews,
    job_updates: JobUpdates,
    request: web.Request,
    who: Owner,
    ref: str,
) -> SlurmSubmitted:
    """Change a job's time limit, earliest start or memory, for scontrol."""
    found, wanted = await _own(store, request, ref), await body_of(request, JobUpdate)
    if wanted != JobUpdate(**{name: getattr(wanted, name) for name in _OF_SCONTROL}):
        raise InvalidError(f"this route changes only {', '.join(_OF_SCONTROL)}")
    async with noting_job_changes(store, job_views, request, found):
        await job_updates.update(found, wanted, who)
    return SlurmSubmitted(id=ref)


@route(
    "POST /slurm/jobs/{id}/image",
    public=False,
    request=SlurmImageWanted,
    containers=itself,
    event="mounted an image in job {}",
)
async def show_slurm_image(
    store: Store, slurm_jobs: SlurmJobs, request: web.Request, ref: str
) -> SlurmImage:
    """Mount an image in a running job, for --container-image."""
    found, wanted = await _own(store, request, ref), await body_of(request, SlurmImageWanted)
    return await slurm_jobs.show_image(found, wanted.name)
