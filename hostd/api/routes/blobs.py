"""Routes for content: which blobs are missing, uploads, downloads."""

from __future__ import annotations

import asyncio
import os

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.route import V1, Route, body_of, reply
from hostd.api.services import services_of
from hostd.control.apps.registration import digests_of
from hostd.control.objects.values import store_upload
from hostd.errors import InvalidError
from hostd.ids import Digest, is_digest
from hostd.model import BlobReply, MissingReply, MissingRequest

READ_BYTES = 1 << 20


async def list_missing(request: web.Request) -> web.Response:
    """POST /api/v1/blobs/missing."""
    wanted = await body_of(request, MissingRequest)
    have = await digests_of(services_of(request), wanted.digests)
    return reply(MissingReply(missing=[name for name in wanted.digests if name not in have]))


async def put_blob(request: web.Request) -> web.Response:
    """PUT /api/v1/blobs/{digest}: streamed into the store; kept only when it hashes to its name."""
    name, chunks = request.match_info["digest"], request.content.iter_chunked(READ_BYTES)
    return reply(await store_upload(services_of(request), name, chunks))


async def get_blob(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/blobs/{digest}."""
    name = request.match_info["digest"]
    if not is_digest(name):
        raise InvalidError(f"blob name {name[:80]!r} is not blake3: and 64 hexadecimal digits")
    return await send_blob(request, Digest(name), {})


async def send_blob(
    request: web.Request, blob: Digest, headers: dict[str, str]
) -> web.StreamResponse:
    """A blob of any host, verified before the first byte leaves."""
    services = services_of(request)
    await services.fs.have_blob(blob)
    descriptor = await asyncio.to_thread(services.cas.open, blob)
    try:
        response = web.StreamResponse(
            headers={"Content-Type": "application/octet-stream", **headers}
        )
        response.content_length = os.fstat(descriptor).st_size
        await response.prepare(request)
        while chunk := await asyncio.to_thread(os.read, descriptor, READ_BYTES):
            await response.write(chunk)
        return response
    finally:
        os.close(descriptor)


ROUTES = (
    Route(
        "POST",
        V1 + "/blobs/missing",
        list_missing,
        "Which content must be uploaded",
        request=MissingRequest,
        reply=MissingReply,
        containers=unguarded,
    ),
    Route(
        "PUT",
        V1 + "/blobs/{digest}",
        put_blob,
        "Upload content by its SHA-256",
        reply=BlobReply,
        containers=unguarded,
    ),
    Route(
        "GET",
        V1 + "/blobs/{digest}",
        get_blob,
        "Download a blob",
        media="application/octet-stream",
        containers=unguarded,
    ),
)
