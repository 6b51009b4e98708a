"""Routes for batch jobs."""

from __future__ import annotations

import re
from typing import get_args

from aiohttp import web
from msgspec.structs import replace

from hostd.api.auth.admission import check_may, owner_of
from hostd.api.auth.border import own_job
from hostd.api.auth.ownership import check_attachments, check_owner
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.routes.calls import number_of
from hostd.api.services import services_of
from hostd.control.notify.notifier import notes_on
from hostd.control.notify.notify_targets import check_notify
from hostd.control.work import jobs, slurm_jobs
from hostd.control.work.job_views import Found, JobFilter, details_of, find_job, list_jobs
from hostd.errors import InvalidError, PermissionDeniedError
from hostd.model.jobs import (
    JobDetails,
    JobList,
    JobPriority,
    JobsCancelled,
    JobSelection,
    JobState,
    NewJob,
)

LIMIT_DEFAULT, LIMIT_MAX = 100, 10_000
WAIT_S_MAX = 55


async def submit_job(request: web.Request) -> web.Response:
    """POST /api/v1/jobs."""
    services, wanted = services_of(request), await body_of(request, NewJob)
    if wanted.work_class == "urgent":
        try:
            check_may(request, "operator")
        except PermissionDeniedError as error:
            raise PermissionDeniedError(
                f"--class urgent: {error.text}", hint="--priority moves it among your own jobs"
            ) from None
    if wanted.slurm is None:  # Else mail that cannot be sent is a note.
        check_notify(services, wanted.notify)
    await check_attachments(request, wanted.secrets, wanted.mounts)
    is_dry = request.query.get("dry_run") == "1"
    if wanted.slurm is None:
        job = await jobs.submit(services, wanted, owner_of(request), is_dry=is_dry)
    else:
        job = await slurm_jobs.submit(services, wanted, owner_of(request), None, is_dry=is_dry)
    return reply(job, status=200 if is_dry else 201)


async def show_queue(request: web.Request) -> web.Response:
    """GET /api/v1/jobs."""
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
    return reply(await list_jobs(services_of(request), wanted, ended=ended, limit=limit))


async def show_job(request: web.Request) -> web.Response:
    """GET /api/v1/jobs/{id}."""
    services, text = services_of(request), request.query.get("wait_s", "0")
    if not re.fullmatch(r"[0-9]{1,2}(\.[0-9]*)?", text) or (wait_s := float(text)) > WAIT_S_MAX:
        raise InvalidError(f"wait_s is {text[:40]!r}, expected 0 to {WAIT_S_MAX}")
    found = await find_job(services, request.match_info["id"])
    if not found.row.status.ended_at_us:
        await services.jobs.ready()
        if wait_s:
            await jobs.wait_end(services, found, wait_s)
    details = await details_of(services, found)
    if not wait_s and details.owner == owner_of(request):
        details = replace(details, notes=await notes_on(services, found.row))
    return reply(details)


async def _own(request: web.Request) -> Found:
    found = await find_job(services_of(request), request.match_info["id"])
    check_owner(request, found.row.owner, found.title)
    return found


async def _changed(request: web.Request, found: Found) -> web.Response:
    return reply(await details_of(services_of(request), found, forecasts=False))


async def cancel_job(request: web.Request) -> web.Response:
    """POST /api/v1/jobs/{id}/cancel."""
    await jobs.cancel(services_of(request), found := await _own(request), owner_of(request))
    return await _changed(request, found)


async def hold_job(request: web.Request) -> web.Response:
    """POST /api/v1/jobs/{id}/hold."""
    await jobs.hold(services_of(request), found := await _own(request), owner_of(request))
    return await _changed(request, found)


async def release_job(request: web.Request) -> web.Response:
    """POST /api/v1/jobs/{id}/release."""
    await jobs.release(services_of(request), found := await _own(request))
    return await _changed(request, found)


async def rerun_job(request: web.Request) -> web.Response:
    """POST /api/v1/jobs/{id}/rerun."""
    await jobs.rerun(services_of(request), found := await _own(request), owner_of(request))
    return await _changed(request, found)


async def set_job_priority(request: web.Request) -> web.Response:
    """POST /api/v1/jobs/{id}/priority."""
    found, wanted = await _own(request), await body_of(request, JobPriority)
    await jobs.set_priority(services_of(request), found, wanted.priority)
    return await _changed(request, found)


async def cancel_jobs(request: web.Request) -> web.Response:
    """POST /api/v1/jobs/cancel."""
    chosen, who = await body_of(request, JobSelection), owner_of(request)
    if chosen == JobSelection():
        raise InvalidError("the request names no jobs", hint="give mine, owner or name")
    wanted = JobFilter(owner=who if chosen.mine else chosen.owner, name=chosen.name)
    ids = await jobs.cancel_all(
        services_of(request),
        wanted,
        who,
        lambda job: check_owner(request, job.owner, f"job {job.name} ({job.id})"),
    )
    return reply(JobsCancelled(ids=ids))


_JOB = V1 + "/jobs/{id}"
ROUTES = (
    Route(
        "POST",
        V1 + "/jobs",
        submit_job,
        "Submit a job",
        request=NewJob,
        reply=JobDetails,
        query=(("dry_run", "1: only check it; its image and files need not be there"),),
    ),
    Route(
        "GET",
        V1 + "/jobs",
        show_queue,
        "List the jobs that run and wait",
        reply=JobList,
        query=(
            ("mine", "1: only those of who asks"),
            ("owner", "only those of this user"),
            ("name", "only those with this name"),
            ("text", "only those whose name, owner or id contains this"),
            ("state", "only those that are so"),
            ("all", "1: also those that have ended"),
            ("limit", "how many, 10,000 at most"),
        ),
    ),
    Route(
        "POST",
        V1 + "/jobs/cancel",
        cancel_jobs,
        "Cancel the jobs of a user or a name",
        request=JobSelection,
        reply=JobsCancelled,
    ),
    Route(
        "GET",
        _JOB,
        show_job,
        "Show a job, or a task of an array",
        reply=JobDetails,
        query=(("wait_s", "answer when it has ended, or after so many seconds, 55 at most"),),
        containers=own_job,
    ),
    Route(
        "POST", _JOB + "/cancel", cancel_job, "Cancel a job", reply=JobDetails, containers=own_job
    ),
    Route("POST", _JOB + "/hold", hold_job, "Keep a job from starting", reply=JobDetails),
    Route("POST", _JOB + "/release", release_job, "Let a held job start", reply=JobDetails),
    Route(
        "POST", _JOB + "/rerun", rerun_job, "Run a job again", reply=JobDetails, containers=own_job
    ),
    Route(
        "POST",
        _JOB + "/priority",
        set_job_priority,
        "Change the priority of a job",
        request=JobPriority,
        reply=JobDetails,
    ),
)
