"""Routes for web endpoints: what there is, and where. Their requests come to ``web_server``."""

from __future__ import annotations

from aiohttp import web

from hostd.api.auth.admission import identity_of
from hostd.api.auth.border import check_environment, unguarded
from hostd.api.auth.endpoint_passes import MARK, EndpointPasses
from hostd.api.gateway.web_access import check_may_open
from hostd.api.reader_address import Reader, ReaderAddresses
from hostd.api.route import route
from hostd.config import Config, WebConfig
from hostd.control.access.identities import Identities
from hostd.errors import ConflictError, NotFoundError
from hostd.functions import Scheduler
from hostd.functions.endpoints import Endpoint
from hostd.model import EndpointInfo
from hostd.model.endpoints import EndpointLink
from hostd.peer.people import PeopleTLS, scheme_at


def url_of(config: WebConfig, tls: PeopleTLS, reader: Reader, label: str) -> str:
    """Where an endpoint is; empty when this host serves none. Any host takes its requests."""
    if not config.listen:
        return ""
    if config.domain:
        return url_at_domain(config, f"{label}.{config.domain}")
    return _url_by_path(config, tls, reader, label)


def _url_by_path(config: WebConfig, tls: PeopleTLS, reader: Reader, label: str) -> str:
    return f"{reader.web_origin or tls.url_at(config.listen)}/web/{label}/"


def url_at_domain(config: WebConfig, domain: str) -> str:
    """The address of the web port under this name."""
    return f"{scheme_at(config.listen)}://{domain}:{config.listen.rpartition(':')[2]}/"


def _info(
    config: Config,
    dispatcher: Scheduler,
    tls: PeopleTLS,
    addresses: ReaderAddresses,
    reader: Reader,
    endpoint: Endpoint,
) -> EndpointInfo:
    port = config.web.listen.rpartition(":")[2]
    pool = endpoint.pool
    function = next(
        each
        for each in dispatcher.app(pool.function.app_id).functions
        if each.id == pool.function.id
    )
    return EndpointInfo(
        id=endpoint.label,
        url=url_of(config.web, tls, reader, endpoint.label),
        hint="" if reader.web_origin or not port else addresses.loopback_hint(reader, port),
        kind=endpoint.spec.kind,
        app_id=pool.function.app_id,
        app=pool.app_name,
        function_id=endpoint.reference,
        function=endpoint.name,
        requires_proxy_auth=endpoint.spec.requires_proxy_auth,
        containers=function.containers,
        requests_queued=function.inputs_queued,
        requests_running=function.inputs_running,
        custom_urls=[url_at_domain(config.web, d) for d in endpoint.spec.custom_domains],
    )


@route("GET /endpoints", public=False, containers=unguarded)
async def list_endpoints(
    config: Config,
    dispatcher: Scheduler,
    tls: PeopleTLS,
    addresses: ReaderAddresses,
    request: web.Request,
) -> list[EndpointInfo]:
    """List web endpoints."""
    environment = check_environment(request, None)
    reader = addresses.reader_of(request)
    return [
        _info(config, dispatcher, tls, addresses, reader, each)
        for each in dispatcher.endpoints.all()
        if environment in (None, each.pool.function.environment)
    ]


@route("GET /endpoints/{label}", public=False)
async def show_endpoint(
    config: Config,
    dispatcher: Scheduler,
    tls: PeopleTLS,
    addresses: ReaderAddresses,
    request: web.Request,
    label: str,
) -> EndpointInfo:
    """Show a web endpoint."""
    endpoint = _find(dispatcher, label)
    return _info(config, dispatcher, tls, addresses, addresses.reader_of(request), endpoint)


def _find(dispatcher: Scheduler, label: str) -> Endpoint:
    endpoint = dispatcher.endpoints.find(label)
    if endpoint is None:
        raise NotFoundError(f"there is no web endpoint {label}", hint="hostctl endpoint list")
    return endpoint


@route(
    "POST /endpoints/{label}/links",
    public=False,
    role="viewer",
    event="made a link to web endpoint {}",
)
async def make_endpoint_link(
    config: Config,
    dispatcher: Scheduler,
    tls: PeopleTLS,
    addresses: ReaderAddresses,
    identities: Identities,
    request: web.Request,
    label: str,
) -> EndpointLink:
    """Make addresses of a web endpoint that let their bearer in as the caller for a short time."""
    endpoint, who = _find(dispatcher, label), identity_of(request)
    if not config.web.listen:
        raise ConflictError("the host serves no web endpoints: web.listen is empty")
    part, ends_at_us = "", 0
    if endpoint.spec.requires_proxy_auth:
        app_id = endpoint.pool.function.app_id
        await check_may_open(identities.store, dispatcher, who, app_id)
        code, ends_at_us = EndpointPasses(identities, app_id, endpoint.label).link(who)
        part = f"{MARK.removeprefix('/')}{code}/"
    reader = addresses.reader_of(request)
    return EndpointLink(
        url=url_of(config.web, tls, reader, endpoint.label) + part,
        url_by_path=_url_by_path(config.web, tls, reader, endpoint.label) + part,
        custom_urls=[url_at_domain(config.web, d) + part for d in endpoint.spec.custom_domains],
        ends_at_us=ends_at_us,
    )
