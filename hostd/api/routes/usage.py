"""Routes for what work has held and used: the lab's usage, and the curves of a job."""

from __future__ import annotations

from typing import Any, BinaryIO

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.auth.owner_rules import job_watcher
from hostd.api.route import route
from hostd.clock import Clock
from hostd.control.usage import accounting
from hostd.control.usage.curves import UsageCurves
from hostd.control.usage.model_usage import COUNTS, ModelUsage
from hostd.errors import InvalidError
from hostd.model.served_models import ModelUsageReport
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


_MODEL_QUERY = (("by", "user, group, week, model, or several; user,model by default"), *_QUERY[1:])


def _filters(request: web.Request) -> dict[str, Any]:
    query, owner = request.query, request.query.get("owner")
    if query.get("mine") == "1":
        if owner is not None:
            raise InvalidError("mine and owner each name a user", hint="leave one of them out")
        owner = identity_of(request).name
    period = {name: query.get(name, "") for name in ("by", "since", "until")}
    return {**period, "owner": owner, "group": query.get("group")}


async def _report(store: Store, clock: Clock, meter: Meter, request: web.Request) -> UsageReport:
    return await accounting.report(store, clock, meter, **_filters(request))


def csv_file(name: str, table: str | BinaryIO) -> web.Response:
    """Return a table as a download."""
    headers = {
        "Content-Disposition": f'attachment; filename="{name}.csv"',
        "X-Content-Type-Options": "nosniff",
    }
    body = table.encode() if isinstance(table, str) else table
    return web.Response(body=body, content_type="text/csv", charset="utf-8", headers=headers)


@route("GET /usage", public=False, query=_QUERY)
async def show_usage(store: Store, clock: Clock, meter: Meter, request: web.Request) -> UsageReport:
    """GPU-hours and core-hours, held and used."""
    return await _report(store, clock, meter, request)


@route("GET /usage.csv", public=False, media="text/csv", query=_QUERY)
async def download_usage(
    store: Store, clock: Clock, meter: Meter, request: web.Request
) -> web.Response:
    """Usage as CSV."""
    usage = await _report(store, clock, meter, request)
    return csv_file(f"usage-{usage.since}-{usage.until}", accounting.as_csv(usage))


@route("GET /model-usage", public=False, query=_MODEL_QUERY)
async def show_model_usage(model_usage: ModelUsage, request: web.Request) -> ModelUsageReport:
    """Requests and tokens of served models."""
    return await model_usage.report(**_filters(request))


@route("GET /model-usage.csv", public=False, media="text/csv", query=_MODEL_QUERY)
async def download_model_usage(model_usage: ModelUsage, request: web.Request) -> web.Response:
    """The use of served models as CSV."""
    usage = await model_usage.report(**_filters(request))
    return csv_file(f"model-usage-{usage.since}-{usage.until}", accounting.as_csv(usage, COUNTS))


@route("GET /jobs/{id}/curves", public=False, rule=job_watcher)
async def list_job_curves(store: Store, usage_curves: UsageCurves, ref: str) -> list[AttemptCurves]:
    """CPU, memory and GPU over each attempt of a job."""
    job, position = await store.jobs.find(ref)
    return await usage_curves.curves_of(job, position)
