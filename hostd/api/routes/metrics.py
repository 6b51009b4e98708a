"""Routes for how busy the hosts are and were."""

from __future__ import annotations

from aiohttp import web

from hostd.api.route import route
from hostd.control.services import Services
from hostd.model import MetricsHistory


@route("GET /metrics", query=(("span", "15m, a sample every 2 s, or 24h, one every minute"),))
async def show_history(services: Services, request: web.Request) -> MetricsHistory:
    """How busy the hosts were."""
    span = request.query.get("span", "15m")
    return services.metrics.history(span)


@route("GET /metrics", prefix="", media="text/plain")
async def scrape(services: Services) -> web.Response:
    """The cluster's figures, for Prometheus."""
    from hostd.control.usage import prometheus  # noqa: PLC0415 - most clusters are never scraped

    body = await prometheus.exposition(services)
    return web.Response(body=body, headers={"Content-Type": prometheus.MEDIA_TYPE})
