"""Routes for content: which blobs are missing, uploads, downloads."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Annotated

from aiohttp import web

from hostd.api.auth.border import unguarded
from hostd.api.auth.content_access import ContentAccess
from hostd.api.auth.unix_identity import author_of
from hostd.api.file_stream import send_content
from hostd.api.route import route, whole_number
from hostd.control.objects.values import Uploads
from hostd.errors import BlobMissingError, InvalidError
from hostd.fs.streaming.reader import ContentReader
from hostd.fs.tree import blob_file
from hostd.ids import Digest, is_digest
from hostd.model import BlobReply, MissingReply, MissingRequest
from hostd.model.files import GroupReply, UnfinishedUpload

READ_BYTES = 1 << 20
Uploader = Annotated[str, author_of]


@route("POST /blobs/missing", grows=True, containers=unguarded)
async def list_missing(
    uploads: Uploads, content: ContentAccess, request: web.Request, wanted: MissingRequest
) -> MissingReply:
    """Which content must be uploaded."""
    usable = await content.usable(request, wanted.digests)
    have = await uploads.digests_of(usable.values())
    return MissingReply(missing=[name for name in wanted.digests if usable.get(name) not in have])


@route("POST /blobs", grows=True, containers=unguarded)
async def put_blobs(uploads: Uploads, owner: Uploader, request: web.Request) -> GroupReply:
    """Upload many files of up to 1 MiB each.

    Each is a line of JSON with its ``digest`` (SHA-256) and ``size_bytes``, and then its bytes.
    """
    return GroupReply(files=await uploads.store_group(owner, _batches_of_pieces(request)))


@route("GET /blobs/{digest}/unfinished", role="user", containers=unguarded)
async def get_unfinished_upload(uploads: Uploads, owner: Uploader, name: str) -> UnfinishedUpload:
    """Show where your upload that broke off can go on."""
    return UnfinishedUpload(size_bytes=uploads.unfinished.size_of(owner, name))


@route(
    "PUT /blobs/{digest}",
    grows=True,
    query=(("offset", "the body begins at this byte; what arrives is kept for an hour"),),
    containers=unguarded,
)
async def put_blob(uploads: Uploads, owner: Uploader, request: web.Request, name: str) -> BlobReply:
    """Upload content by its SHA-256.

    The body is streamed into the store, and kept only if it hashes to its name.
    """
    given = request.query.get("offset")
    offset = None if given is None else whole_number("offset", given)
    chunks = (b"".join(pieces) async for pieces in _batches_of_pieces(request))
    return await uploads.store_upload(owner, name, chunks, offset)


async def _batches_of_pieces(request: web.Request) -> AsyncIterator[list[bytes]]:
    """Yield the pieces of the body in batches that are worth handing to a thread."""
    pieces, size = [], 0
    async for piece in request.content.iter_any():
        pieces.append(piece)
        if (size := size + len(piece)) >= READ_BYTES:
            yield pieces
            pieces, size = [], 0
    yield pieces


@route("GET /blobs/{digest}", grows=True, media="application/octet-stream", containers=unguarded)
async def get_blob(
    content: ContentAccess, reader: ContentReader, request: web.Request, name: str
) -> web.StreamResponse:
    """Download a blob."""
    if not is_digest(name):
        raise InvalidError(f"blob name {name[:80]!r} is not blake3: and 64 hexadecimal digits")
    if await content.hidden(request, [name]):
        raise BlobMissingError(
            f"blob {name} is not among the content that you may read", digest=name
        )
    node = blob_file(Digest(name), await reader.size_of(Digest(name)))
    return await send_content(reader, request, node, {})
