"""Routes about one host of the cluster, answered by that host itself."""

from __future__ import annotations

from aiohttp import web

from hostd.api.forwarding import Forwarder
from hostd.api.route import ENDPOINTS, V1, route
from hostd.ids import HostId
from hostd.model import CollectReply, CollectRequest, DoctorCheck, HostStatus, StoreInfo
from hostd.model.disk import DiskUsage
from hostd.store import Store


async def _ask(
    store: Store, host_id: HostId, forwarder: Forwarder, request: web.Request, ref: str, path: str
) -> web.StreamResponse:
    """Let a host answer the route that it has about itself at ``path``."""
    host = await store.hosts.find(ref)
    if host.id == host_id:
        return await request.app[ENDPOINTS][request.method, V1 + path].handle(request)
    return await forwarder.forward(request, HostId(host.id), path=V1 + path)


@route("GET /hosts/{id}/status", public=False, reply=HostStatus)
async def show_host_status(
    store: Store, host_id: HostId, forwarder: Forwarder, request: web.Request, host: str
) -> web.StreamResponse:
    """A host in one record, from itself."""
    return await _ask(store, host_id, forwarder, request, host, "/status")


@route("GET /hosts/{id}/doctor", public=False, reply=DoctorCheck, many=True)
async def show_host_doctor(
    store: Store, host_id: HostId, forwarder: Forwarder, request: web.Request, host: str
) -> web.StreamResponse:
    """What a host can and lacks."""
    return await _ask(store, host_id, forwarder, request, host, "/doctor")


@route("GET /hosts/{id}/cas", public=False, grows=True, reply=StoreInfo)
async def show_host_store(
    store: Store, host_id: HostId, forwarder: Forwarder, request: web.Request, host: str
) -> web.StreamResponse:
    """What lies in a host's store."""
    return await _ask(store, host_id, forwarder, request, host, "/cas")


@route("GET /hosts/{id}/disk", public=False, grows=True, reply=DiskUsage, role="operator")
async def show_host_disk(
    store: Store, host_id: HostId, forwarder: Forwarder, request: web.Request, host: str
) -> web.StreamResponse:
    """What fills a host's disk, and whose it is."""
    return await _ask(store, host_id, forwarder, request, host, "/disk")


@route(
    "POST /hosts/{id}/cas/gc",
    public=False,
    grows=True,
    request=CollectRequest,
    reply=CollectReply,
    role="operator",
    event="cleaned the store of host {}",
)
async def collect_host_garbage(
    store: Store, host_id: HostId, forwarder: Forwarder, request: web.Request, host: str
) -> web.StreamResponse:
    """Delete blobs that nobody needs from a host's store."""
    return await _ask(store, host_id, forwarder, request, host, "/cas/gc")
