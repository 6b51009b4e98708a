"""Routes for content: which blobs are missing, uploads, downloads."""

from __future__ import annotations

import asyncio
import os

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.route import route
from hostd.api.services import services_of
from hostd.control.apps.registration import digests_of
from hostd.control.objects.values import store_upload
from hostd.control.services import Services
from hostd.errors import InvalidError
from hostd.ids import Digest, is_digest
from hostd.model import BlobReply, MissingReply, MissingRequest

READ_BYTES = 1 << 20


@route("POST /blobs/missing", containers=unguarded)
async def list_missing(services: Services, wanted: MissingRequest) -> MissingReply:
    """Which content must be uploaded."""
    have = await digests_of(services, wanted.digests)
    return MissingReply(missing=[name for name in wanted.digests if name not in have])


@route("PUT /blobs/{digest}", containers=unguarded)
async def put_blob(services: Services, request: web.Request, name: str) -> BlobReply:
    """Upload content by its SHA-256.

    Streamed into the store; kept only when it hashes to its name.
    """
    chunks = request.content.iter_chunked(READ_BYTES)
    return await store_upload(services, name, chunks)


@route("GET /blobs/{digest}", media="application/octet-stream", containers=unguarded)
async def get_blob(request: web.Request, name: str) -> web.StreamResponse:
    """Download a blob."""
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
