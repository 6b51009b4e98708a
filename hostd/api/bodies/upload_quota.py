"""Checks an upload against its sender's quota before its body is read, whichever host stores it."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from hostd.api.auth.admission import is_from_host
from hostd.api.auth.unix_identity import author_of
from hostd.api.problems import Handler
from hostd.api.route import V1, endpoint_of, whole_number
from hostd.control.hosts.host_client import HERE
from hostd.control.storage.accounts.upload_quotas import UploadQuotas

_UPLOADS: Final = {("POST", f"{V1}/blobs"), ("PUT", V1 + "/blobs/{digest}")}


async def keep_quotas(
    quotas: UploadQuotas, request: web.Request, handler: Handler
) -> web.StreamResponse:
    """Hold a part of the quota while an upload arrives, unless the leader has done that."""
    endpoint = endpoint_of(request)
    is_upload = endpoint is not None and (request.method, endpoint.route.path) in _UPLOADS
    if not is_upload or (HERE in request.headers and is_from_host(request)):
        return await handler(request)
    if (size := request.content_length if request.body_exists else 0) is not None:
        size += whole_number("offset", request.query.get("offset", "0"))
    async with quotas.admitting(author_of(request), size):
        return await handler(request)
