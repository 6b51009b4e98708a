"""Routes for what work has held and used: the lab's usage, and the curves of a job."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.route import V1, Route, reply, reply_list
from hostd.api.services import services_of
from hostd.control.usage import accounting
from hostd.control.usage.curves import curves_of
from hostd.errors import InvalidError
from hostd.model.usage import AttemptCurves, UsageReport


async def _report(request: web.Request) -> UsageReport:
    query, owner = request.query, request.query.get("owner")
    if query.get("mine") == "1":
        if owner is not None:
            raise InvalidError("mine and owner each name a user", hint="leave one of them out")
        owner = identity_of(request).name
    return await accounting.report(
        services_of(request),
        by=query.get("by", ""),
        since=query.get("since", ""),
        until=query.get("until", ""),
        owner=owner,
        group=query.get("group"),
    )


async def show_usage(request: web.Request) -> web.Response:
    """GET /api/v1/usage."""
    return reply(await _report(request))


async def download_usage(request: web.Request) -> web.Response:
    """GET /api/v1/usage.csv."""
    usage = await _report(request)
    headers = {
        "Content-Disposition": f'attachment; filename="usage-{usage.since}-{usage.until}.csv"',
        "X-Content-Type-Options": "nosniff",
    }
    return web.Response(text=accounting.as_csv(usage), content_type="text/csv", headers=headers)


async def list_job_curves(request: web.Request) -> web.Response:
    """GET /api/v1/jobs/{id}/curves."""
    services = services_of(request)
    job, position = await services.store.jobs.find(request.match_info["id"])
    return reply_list(await curves_of(services, job, position))


_QUERY = (
    ("by", "user (the default), group, week, kind, or several with commas"),
    ("since", "the first day (2026-03-02), or so many days or weeks (7d; 4w, the default)"),
    ("until", "the last day; today by default"),
    ("owner", "only this user's"),
    ("mine", "1: only one's own"),
    ("group", "only this group's"),
)
ROUTES = (
    Route(
        "GET",
        V1 + "/usage",
        show_usage,
        "GPU-hours and core-hours, held and used",
        reply=UsageReport,
        query=_QUERY,
    ),
    Route("GET", V1 + "/usage.csv", download_usage, "Usage as CSV", media="text/csv", query=_QUERY),
    Route(
        "GET",
        V1 + "/jobs/{id}/curves",
        list_job_curves,
        "CPU, memory and GPU over each attempt of a job",
        reply=AttemptCurves,
        many=True,
    ),
)
