"""Routes for web endpoints: what there is, and where. Their requests come to ``web_server``."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.border import check_environment, unguarded
from hostd.api.reader_address import Reader, loopback_hint, reader_of
from hostd.api.route import route
from hostd.config import WebConfig
from hostd.control.services import Services
from hostd.errors import NotFoundError
from hostd.functions.endpoints import Endpoint
from hostd.model import EndpointInfo
from hostd.peer.people import scheme_at


def url_of(services: Services, reader: Reader, label: str) -> str:
    """Where an endpoint is; empty when this host serves none. Any host passes its requests on."""
    config = services.config.web
    if not config.listen:
        return ""
    if config.domain:
        return url_at_domain(config, f"{label}.{config.domain}")
    return f"{reader.web_url or services.tls.url_at(config.listen)}/web/{label}/"


def url_at_domain(config: WebConfig, domain: str) -> str:
    """The address of the web port under this name."""
    return f"{scheme_at(config.listen)}://{domain}:{config.listen.rpartition(':')[2]}/"


def _info(services: Services, reader: Reader, endpoint: Endpoint) -> EndpointInfo:
    port = services.config.web.listen.rpartition(":")[2]
    pool = endpoint.pool
    function = next(
        each
        for each in services.scheduler.app(pool.function.app_id).functions
        if each.id == pool.function.id
    )
    return EndpointInfo(
        id=endpoint.label,
        url=url_of(services, reader, endpoint.label),
        hint="" if reader.web_url or not port else loopback_hint(services, reader, port),
        kind=endpoint.spec.kind,
        app_id=pool.function.app_id,
        app=pool.app_name,
        function_id=endpoint.reference,
        function=endpoint.name,
        requires_proxy_auth=endpoint.spec.requires_proxy_auth,
        containers=function.containers,
        requests_queued=function.inputs_queued,
        requests_running=function.inputs_running,
        custom_urls=[url_at_domain(services.config.web, d) for d in endpoint.spec.custom_domains],
    )


@route("GET /endpoints", containers=unguarded)
async def list_endpoints(services: Services, request: web.Request) -> list[EndpointInfo]:
    """List web endpoints."""
    environment = check_environment(request, None)
    reader = reader_of(services, request)
    return [
        _info(services, reader, each)
        for each in services.scheduler.endpoints.all()
        if environment in (None, each.pool.function.environment)
    ]


@route("GET /endpoints/{label}")
async def show_endpoint(services: Services, request: web.Request, label: str) -> EndpointInfo:
    """Show a web endpoint."""
    endpoint = services.scheduler.endpoints.find(label)
    if endpoint is None:
        raise NotFoundError(f"there is no web endpoint {label}", hint="hostctl endpoint list")
    return _info(services, reader_of(services, request), endpoint)
