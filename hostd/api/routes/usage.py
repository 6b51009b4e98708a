"""Routes for what work has held and used: the lab's usage, and the curves of a job."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.route import route
from hostd.clock import Clock
from hostd.control.usage import accounting
from hostd.control.usage.curves import UsageCurves
from hostd.errors import InvalidError
from hostd.model.usage import AttemptCurves, UsageReport
from hostd.runtime.meter import Meter
from hostd.store import Store

_QUERY = (
    ("by", "user (the default), group, week, kind, or several with commas"),
    ("since", "the first day (2026-03-02), or so many days or weeks (7d; 4w, the default)"),
    ("until", "the last day; today by default"),
    ("owner", "only this user's"),
    ("mine", "1: only one's own"),
    ("group", "only this group's"),
)


async def _report(store: Store, clock: Clock, meter: Meter, request: web.Request) -> UsageReport:
    query, owner = request.query, request.query.get("owner")
    if query.get("mine") == "1":
        if owner is not None:
            raise InvalidError("mine and owner each name a user", hint="leave one of them out")
        owner = identity_of(request).name
    return await accounting.report(
        store,
        clock,
        meter,
        by=query.get("by", ""),
        since=query.get("since", ""),
        until=query.get("until", ""),
        owner=owner,
        group=query.get("group"),
    )


@route("GET /usage", query=_QUERY)
async def show_usage(store: Store, clock: Clock, meter: Meter, request: web.Request) -> UsageReport:
    """GPU-hours and core-hours, held and used."""
    return await _report(store, clock, meter, request)


@route("GET /usage.csv", media="text/csv", query=_QUERY)
async def download_usage(
    store: Store, clock: Clock, meter: Meter, request: web.Request
) -> web.Response:
    """Usage as CSV."""
    usage = await _report(store, clock, meter, request)
    headers = {
        "Content-Disposition": f'attachment; filename="usage-{usage.since}-{usage.until}.csv"',
        "X-Content-Type-Options": "nosniff",
    }
    return web.Response(text=accounting.as_csv(usage), content_type="text/csv", headers=headers)


@route("GET /jobs/{id}/curves")
async def list_job_curves(store: Store, usage_curves: UsageCurves, ref: str) -> list[AttemptCurves]:
    """CPU, memory and GPU over each attempt of a job."""
    job, position = await store.jobs.find(ref)
    return await usage_curves.curves_of(job, position)
