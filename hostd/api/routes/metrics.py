"""Routes for how busy the hosts are and were."""

from __future__ import annotations

from typing import TYPE_CHECKING

from aiohttp import web

from hostd.api.route import V1, Route, reply
from hostd.api.services import services_of
from hostd.model import MetricsHistory

if TYPE_CHECKING:
    pass


async def show_history(request: web.Request) -> web.Response:
    """GET /api/v1/metrics."""
    span = request.query.get("span", "15m")
    return reply(services_of(request).metrics.history(span))


async def scrape(request: web.Request) -> web.Response:
    """GET /metrics."""
    from hostd.control.usage import prometheus  # noqa: PLC0415 - most clusters are never scraped

    body = await prometheus.exposition(services_of(request))
    return web.Response(body=body, headers={"Content-Type": prometheus.MEDIA_TYPE})


ROUTES = (
    Route("GET", "/metrics", scrape, "The cluster's figures, for Prometheus", media="text/plain"),
    Route(
        "GET",
        V1 + "/metrics",
        show_history,
        "How busy the hosts were",
        reply=MetricsHistory,
        query=(("span", "15m, a sample every 2 s, or 24h, one every minute"),),
    ),
)
