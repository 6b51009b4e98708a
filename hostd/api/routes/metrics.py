"""Routes for how busy the hosts are and were."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import route
from hostd.api.shared_views import shared_view
from hostd.clock import Clock
from hostd.control.apps.problems import AppProblems
from hostd.control.gpus.gpus import GPUViews
from hostd.control.hosts.hosts import Hosts
from hostd.control.storage.copy_reports import CopyReports
from hostd.control.usage.metrics import Metrics
from hostd.fs import CAS
from hostd.functions import Scheduler
from hostd.model import MetricsHistory
from hostd.scheduler.loop import Allocator
from hostd.store import Store


@route(
    "GET /metrics",
    public=False,
    query=(("span", "15m, a sample every 2 s, or 24h, one every minute"),),
)
async def show_history(metrics: Metrics, request: web.Request) -> MetricsHistory:
    """How busy the hosts were."""

    async def compute() -> MetricsHistory:
        return metrics.history(request.query.get("span", "15m"))

    return await shared_view(request, compute)


@route("GET /metrics", public=True, prefix="", media="text/plain")
async def scrape(  # noqa: PLR0913 - one for each source of figures
    store: Store,
    clock: Clock,
    cas: CAS,
    allocator: Allocator,
    dispatcher: Scheduler,
    hosts: Hosts,
    gpu_views: GPUViews,
    copy_reports: CopyReports,
    app_problems: AppProblems,
) -> web.Response:
    """The cluster's figures, for Prometheus."""
    from hostd.control.usage import prometheus  # noqa: PLC0415 - most clusters are never scraped

    body = await prometheus.exposition(
        store,
        clock,
        cas,
        allocator,
        dispatcher,
        hosts,
        gpu_views,
        await copy_reports.last_report(),
        await app_problems.health(),
    )
    return web.Response(body=body, headers={"Content-Type": prometheus.MEDIA_TYPE})
