"""Sends stored files to a client, from whichever host has them and without storing them here."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from typing import NamedTuple

import msgspec
from aiohttp import web

from hostd.api.route import whole_number
from hostd.errors import BlobError, InvalidError
from hostd.fs import Node
from hostd.fs.fetching.window import buffered, in_order
from hostd.fs.streaming.reader import SMALL_BYTES, ContentReader, blob_sizes, groups
from hostd.fs.versions.pieces import pieces_of
from hostd.fs.volumes import content_tag
from hostd.proxy import BEGUN

GROUPS_AT_ONCE = 3
"""Other hosts read the next groups of small files while one is sent."""
BUFFERED_BYTES = 8 << 20
"""So much is read from other hosts ahead of the client, so that both links are busy at once."""
OFFSET_QUERY = (("offset", "of a single file: leave out so many bytes, which its line repeats"),)
LOST_HINT = (
    "put or write the file again, or restore a backup; hostctl cluster check names all lost files"
)
_BYTES = "application/octet-stream"


class StoredFile(NamedTuple):
    """A regular file, and the record that describes it to the client."""

    record: msgspec.Struct | Mapping[str, object]
    node: Node


async def send_content(
    reader: ContentReader,
    request: web.Request,
    node: Node,
    headers: Mapping[str, str],
    *,
    start: int = 0,
    end: int | None = None,
) -> web.StreamResponse:
    """Answer with the bytes of one file. A ``Range`` header counts from ``start``."""
    part = range(node.size)[start:end]
    tag = f'"{content_tag(node)}"'
    response = web.StreamResponse(
        headers={"Content-Type": _BYTES, "Accept-Ranges": "bytes", "ETag": tag, **headers}
    )
    if (wanted := _range_of(request, tag)) is not None:
        if not (chosen := range(len(part))[wanted]):
            return web.Response(status=416, headers={"Content-Range": f"bytes */{len(part)}"})
        response.set_status(206)
        response.headers["Content-Range"] = f"bytes {chosen[0]}-{chosen[-1]}/{len(part)}"
        part = part[wanted]
    response.content_length = len(part)
    parts = reader.file(node, part.start, part.stop)
    with _naming_lost([StoredFile({"path": request.query.get("path", "")}, node)]):
        return await send_stream(request, response, _read_ahead(reader, parts))


@contextmanager
def _naming_lost(files: Sequence[StoredFile]) -> Iterator[None]:
    """Let the error for a blob that no holder has whole name the file that consists of it."""
    try:
        yield
    except BlobError as error:
        blob = error.fields.get("blob") or error.fields.get("digest")
        lost = (record for record, node in files if blob in blob_sizes([node]))
        if path := msgspec.to_builtins(next(lost, {})).get("path"):
            error.text = f"file {path} is lost or damaged on every holder: {error.text}"
            error.hint = LOST_HINT
        raise


def _range_of(request: web.Request, tag: str) -> slice | None:
    """Return the one range that a request asks for. RFC 9110 answers any other with the whole."""
    if "Range" not in request.headers or request.headers.get("If-Range", tag) != tag:
        return None
    try:
        return request.http_range
    except ValueError:
        return None


async def send_files(
    reader: ContentReader, request: web.Request, files: Sequence[StoredFile]
) -> web.StreamResponse:
    """Answer with many files, the small ones first: of each a line of JSON, then its bytes."""
    offset = whole_number("offset", request.query.get("offset", "0"))
    if offset and len(files) > 1:
        raise InvalidError("an offset needs a request for a single file")
    response = web.StreamResponse(headers={"Content-Type": _BYTES})
    parts = _records(reader, files, offset)
    with _naming_lost(files):
        return await send_stream(request, response, _read_ahead(reader, parts))


def _read_ahead(reader: ContentReader, parts: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    return buffered(parts, BUFFERED_BYTES) if reader.fetcher.sources else parts


async def send_stream(
    request: web.Request, response: web.StreamResponse, parts: AsyncGenerator[bytes]
) -> web.StreamResponse:
    """Begin the response only when its first bytes are here.

    A later failure can only break the connection. The client then asks for the rest, which fails at
    its first bytes, and so learns the reason.
    """
    async with aclosing(parts):
        first = await anext(parts, b"")
        await response.prepare(request)
        request[BEGUN] = True  # From here on, the request cannot be repeated.
        await response.write(first)
        async for part in parts:
            await response.write(part)
    await response.write_eof()
    return response


async def _records(
    reader: ContentReader, files: Sequence[StoredFile], offset: int
) -> AsyncGenerator[bytes]:
    small = list(groups((e for e in files if e.node.size <= SMALL_BYTES), lambda e: e.node.size))
    window = GROUPS_AT_ONCE if reader.fetcher.sources else 1
    packed = in_order(lambda number: _packed(reader, small[number]), range(len(small)), window)
    async with aclosing(packed):
        async for group in packed:
            yield group
    for record, node in files:
        if node.size > SMALL_BYTES:
            start = min(offset, node.size)
            line = {**msgspec.to_builtins(record), **({"offset": start} if start else {})}
            async with aclosing(reader.file(node, start)) as parts:
                first = await anext(parts, b"")
                yield msgspec.json.encode({**line, "tag": content_tag(node)}) + b"\n"
                yield first
                async for part in parts:
                    yield part


async def _packed(reader: ContentReader, files: Sequence[StoredFile]) -> bytes:
    blobs = await reader.small_blobs(blob_sizes(each.node for each in files))
    parts: list[bytes] = []
    for record, node in files:
        parts += msgspec.json.encode(record), b"\n"
        parts += (blobs[each.digest] if each.digest else each.data for each in pieces_of(node))
    return b"".join(parts)
