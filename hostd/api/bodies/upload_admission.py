"""Has the leader admit an upload before its body is read, whichever host stores it."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from hostd.api.auth.admission import identity_of, is_from_host
from hostd.api.auth.unix_identity import author_of
from hostd.api.forwarding import Forwarder
from hostd.api.problems import Handler
from hostd.api.route import LEADER_TO_ASK, V1, endpoint_of, whole_number
from hostd.control.hosts.host_client import HERE
from hostd.control.storage.accounts.upload_admission import Request, UploadAdmission
from hostd.ids import HostId
from hostd.peer.storage.placement import ANY_HOLDER_SCHEMA
from hostd.store import Store

_UPLOADS: Final = {("POST", f"{V1}/blobs"), ("PUT", V1 + "/blobs/{digest}")}


async def admit_upload(
    store: Store,
    admission: UploadAdmission,
    forwarder: Forwarder,
    request: web.Request,
    handler: Handler,
) -> web.StreamResponse:
    """Hold a part of the sender's quota while an upload arrives, unless another host does that."""
    endpoint = endpoint_of(request)
    is_upload = endpoint is not None and (request.method, endpoint.route.path) in _UPLOADS
    if not is_upload or (HERE in request.headers and is_from_host(request)):
        return await handler(request)
    if (size := request.content_length if request.body_exists else 0) is not None:
        size += whole_number("offset", request.query.get("offset", "0"))
    if LEADER_TO_ASK not in request:
        async with admission.quotas.admitting(author_of(request), size):
            return await handler(request)
    leader, cluster = HostId(request[LEADER_TO_ASK]), forwarder.cluster
    if not store.all_hosts_know(ANY_HOLDER_SCHEMA) or cluster.host_id in cluster.unwell_hosts():
        return await forwarder.forward(request, leader)
    async with admission.admitted_by(leader, Request(identity_of(request), size)):
        return await handler(request)
