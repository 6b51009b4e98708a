"""Routes for content: which blobs are missing, uploads, downloads."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from typing import Annotated

from aiohttp import web

from hostd.api.auth.admission import warn
from hostd.api.auth.border import unguarded
from hostd.api.auth.content_access import ContentAccess
from hostd.api.auth.unix_identity import author_of, is_admin
from hostd.api.downloads import Downloads
from hostd.api.links.grace import grace_of
from hostd.api.route import reply, route, whole_number
from hostd.api.upload_relay import UploadRelay
from hostd.control.objects.upload_hosts import UploadHosts
from hostd.control.objects.values import Sender, Uploads
from hostd.control.storage.accounts.upload_quotas import UploadQuotas
from hostd.errors import (
    BlobMissingError,
    ConnectionError,
    Error,
    InvalidError,
    PermissionDeniedError,
)
from hostd.fs.tree import blob_file
from hostd.ids import Digest, is_digest
from hostd.model import BlobReply, MissingReply, MissingRequest
from hostd.model.files import GroupReply, UnfinishedUpload, UploadLimits

READ_BYTES = 1 << 20
SILENT_S = 600.0
"""An upload whose client sends nothing for so long is ended, and can be resumed."""
RESTORE = ("restore", "1: an admin sends blobs of a backup, under their BLAKE3 digests")
Uploader = Annotated[str, author_of]


def _sender_of(request: web.Request) -> Sender:
    is_restore = request.query.get("restore") == "1"
    if is_restore and not is_admin(request):
        raise PermissionDeniedError("only an admin may restore the blobs of a backup")
    return Sender(author_of(request), partial(warn, request), is_restore)


@route("GET /upload-limits", public=False, containers=unguarded)
async def show_upload_limits(hosts: UploadHosts) -> UploadLimits:
    """Show how large a file, a volume and an upload can be."""
    return await hosts.limits()


@route("POST /blobs/missing", public=True, grows=True, containers=unguarded)
async def list_missing(
    uploads: Uploads,
    content: ContentAccess,
    quotas: UploadQuotas,
    request: web.Request,
    wanted: MissingRequest,
) -> MissingReply:
    """Which content must be uploaded.

    Content counts as present only if a host has hashed its copy within the last ten minutes.
    """
    enclosed = {f"sha256:{hashlib.sha256(each).hexdigest()}": each for each in wanted.enclosed}
    if enclosed and not enclosed.keys() <= set(wanted.digests):
        raise InvalidError(
            "an enclosed file is not among the digests", hint="list the SHA-256 of each one"
        )
    usable = await content.usable(request, wanted.digests)
    have = await uploads.digests_of(usable.values(), "hash")
    missing = [name for name in wanted.digests if usable.get(name) not in have]
    sender = Sender(author_of(request), partial(warn, request), is_restore=False)
    stored: set[str] = set()

    async def store(name: str) -> None:
        # A file that is refused stays missing. Its own upload finds room, or gets the error.
        with suppress(Error):
            async with quotas.admitting(sender.owner, len(enclosed[name])):
                content = enclosed[name]
                await uploads.store_upload(sender, name, _one_piece(content), None, len(content))
            stored.add(name)

    if enclosed.keys() >= set(missing):  # Otherwise an upload follows, which takes them in a group.
        await asyncio.gather(*map(store, set(missing)))
    return MissingReply(missing=[name for name in missing if name not in stored])


async def _one_piece(content: bytes) -> AsyncIterator[bytes]:
    yield content


@route(
    "POST /blobs",
    public=False,
    grows=True,
    asks_leader=True,
    query=(RESTORE,),
    reply=GroupReply,
    containers=unguarded,
)
async def put_blobs(
    uploads: Uploads, relay: UploadRelay, request: web.Request
) -> web.StreamResponse:
    """Upload many files of up to 1 MiB each.

    Each is a line of JSON with its ``digest`` (SHA-256) and ``size_bytes``, and then its bytes.
    """
    sender = _sender_of(request)

    async def store() -> web.Response:
        files = await uploads.store_group(
            sender, _batches_of_pieces(request), request.content_length
        )
        return reply(GroupReply(files=files))

    return await relay.answer(request, store, size=request.content_length)


@route("GET /blobs/{digest}/unfinished", public=False, role="user", containers=unguarded)
async def get_unfinished_upload(hosts: UploadHosts, owner: Uploader, name: str) -> UnfinishedUpload:
    """Show where your upload that broke off can go on."""
    return UnfinishedUpload(size_bytes=await hosts.kept_bytes(owner, name))


@route(
    "PUT /blobs/{digest}",
    public=True,
    grows=True,
    asks_leader=True,
    query=(("offset", "the body begins at this byte; what arrives is kept for an hour"), RESTORE),
    reply=BlobReply,
    containers=unguarded,
)
async def put_blob(
    uploads: Uploads, relay: UploadRelay, request: web.Request, name: str
) -> web.StreamResponse:
    """Upload content by its SHA-256.

    The body is streamed into the store, and kept only if it hashes to its name.
    """
    given = request.query.get("offset")
    offset = None if given is None else whole_number("offset", given)
    sender, size = _sender_of(request), request.content_length

    async def store() -> web.Response:
        chunks = (b"".join(pieces) async for pieces in _batches_of_pieces(request))
        return reply(await uploads.store_upload(sender, name, chunks, offset, size))

    return await relay.answer(request, store, size=size, name=name, offset=offset or 0)


async def _next_piece(request: web.Request) -> bytes:
    try:
        async with asyncio.timeout(SILENT_S + (grace_of(request) or 0)):
            return await request.content.readany()
    except TimeoutError:
        raise ConnectionError(f"the client has sent nothing for {SILENT_S:g} s") from None


async def _batches_of_pieces(request: web.Request) -> AsyncIterator[list[bytes]]:
    """Yield the pieces of the body in batches that are worth handing to a thread."""
    pieces, size = [], 0
    while piece := await _next_piece(request):
        pieces.append(piece)
        if (size := size + len(piece)) >= READ_BYTES:
            yield pieces
            pieces, size = [], 0
    yield pieces


@route(
    "GET /blobs/{digest}",
    public=False,
    grows=True,
    sends_files=True,
    media="application/octet-stream",
    containers=unguarded,
)
async def get_blob(
    content: ContentAccess, downloads: Downloads, request: web.Request, name: str
) -> web.StreamResponse:
    """Download a blob."""
    if not is_digest(name):
        raise InvalidError(f"blob name {name[:80]!r} is not blake3: and 64 hexadecimal digits")
    if await content.hidden(request, [name]):
        raise BlobMissingError(
            f"blob {name} is not among the content that you may read", digest=name
        )
    node = blob_file(Digest(name), await downloads.reader.size_of(Digest(name)))
    return await downloads.send_content(request, node, {})
