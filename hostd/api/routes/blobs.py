"""Routes for content: which blobs are missing, uploads, downloads."""

from __future__ import annotations

import asyncio
import os

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.route import route
from hostd.control.objects.values import Uploads
from hostd.errors import InvalidError
from hostd.fs import CAS, FileSystem
from hostd.ids import Digest, is_digest
from hostd.model import BlobReply, MissingReply, MissingRequest

READ_BYTES = 1 << 20


@route("POST /blobs/missing", containers=unguarded)
async def list_missing(uploads: Uploads, wanted: MissingRequest) -> MissingReply:
    """Which content must be uploaded."""
    have = await uploads.digests_of(wanted.digests)
    return MissingReply(missing=[name for name in wanted.digests if name not in have])


@route("PUT /blobs/{digest}", containers=unguarded)
async def put_blob(uploads: Uploads, request: web.Request, name: str) -> BlobReply:
    """Upload content by its SHA-256.

    The body is streamed into the store, and kept only if it hashes to its name.
    """
    chunks = request.content.iter_chunked(READ_BYTES)
    return await uploads.store_upload(name, chunks)


@route("GET /blobs/{digest}", media="application/octet-stream", containers=unguarded)
async def get_blob(cas: CAS, fs: FileSystem, request: web.Request, name: str) -> web.StreamResponse:
    """Download a blob."""
    if not is_digest(name):
        raise InvalidError(f"blob name {name[:80]!r} is not blake3: and 64 hexadecimal digits")
    return await send_blob(cas, fs, request, Digest(name), {})


async def send_blob(
    cas: CAS, fs: FileSystem, request: web.Request, blob: Digest, headers: dict[str, str]
) -> web.StreamResponse:
    """A blob of any host, verified before the first byte leaves."""
    await fs.have_blob(blob)
    descriptor = await asyncio.to_thread(cas.open, blob)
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
