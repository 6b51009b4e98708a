"""Has the leader admit an upload before its body is read, whichever host stores it."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Final

from aiohttp import web

from hostd.api.auth.admission import caller_of, identity_of, is_from_host
from hostd.api.auth.unix_identity import ADMITTED_AUTHOR, author_of
from hostd.api.forwarding import Forwarder
from hostd.api.problems import Handler
from hostd.api.route import LEADER_TO_ASK, V1, endpoint_of, whole_number
from hostd.control.hosts.host_client import HERE
from hostd.control.storage.accounts.upload_admission import Request, UploadAdmission
from hostd.errors import NotFoundError
from hostd.ids import HostId
from hostd.store import Store

_UPLOADS: Final = {("POST", f"{V1}/blobs"), ("PUT", V1 + "/blobs/{digest}")}


def is_upload(request: web.Request) -> bool:
    """Return whether the body of a request is content for the store."""
    endpoint = endpoint_of(request)
    return endpoint is not None and (request.method, endpoint.route.path) in _UPLOADS


async def admit_upload(
    store: Store,
    admission: UploadAdmission,
    forwarder: Forwarder,
    request: web.Request,
    handler: Handler,
) -> web.StreamResponse:
    """Hold a part of the sender's quota while an upload arrives, unless another host does that."""
    if not is_upload(request) or (HERE in request.headers and is_from_host(request)):
        return await handler(request)
    if (size := request.content_length if request.body_exists else 0) is not None:
        size += whole_number("offset", request.query.get("offset", "0"))
    if LEADER_TO_ASK not in request:
        async with admission.quotas.admitting(author_of(request), size):
            return await handler(request)
    leader, cluster = HostId(request[LEADER_TO_ASK]), forwarder.cluster
    if cluster.host_id in cluster.unwell_hosts():
        return await forwarder.forward(request, leader)
    wanted = Request(caller_of(request) or identity_of(request), size)
    async with AsyncExitStack() as stack:
        try:
            author = await stack.enter_async_context(admission.admitted_by(leader, wanted))
        except NotFoundError:  # A new leader waits for the container's adoption, or refuses it.
            return await forwarder.forward(request, leader)
        request[ADMITTED_AUTHOR] = author
        return await handler(request)
