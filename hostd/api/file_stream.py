"""Sends many stored files in one answer: of each its record as a line of JSON, then its bytes."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator, Sequence
from typing import NamedTuple

import msgspec
from aiohttp import web

from hostd.api.route import whole_number
from hostd.errors import InvalidError
from hostd.fs import CAS, FileSystem, Node
from hostd.fs.pieces import pieces_of
from hostd.fs.volumes import content_tag
from hostd.ids import Digest

READ_BYTES = 1 << 20
GROUP_BYTES, GROUP_FILES = 2 << 20, 256
"""Of small files that are fetched and read together."""
OFFSET_QUERY = (("offset", "of a single file: leave out so many bytes, which its line repeats"),)


class StoredFile(NamedTuple):
    """A regular file, and the record that describes it to the client."""

    record: msgspec.Struct
    node: Node


async def send_files(
    cas: CAS, fs: FileSystem, request: web.Request, files: Sequence[StoredFile]
) -> web.StreamResponse:
    """Answer with these files, the small ones first."""
    offset = whole_number("offset", request.query.get("offset", "0"))
    if offset and len(files) > 1:
        raise InvalidError("an offset needs a request for a single file")
    small = [each for each in files if each.node.size <= READ_BYTES]
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    await response.prepare(request)
    for group in _groups(small):
        blobs = await asyncio.to_thread(_absent, cas, group)
        await asyncio.gather(*map(fs.have_blob, blobs))
        await response.write(await asyncio.to_thread(_packed, cas, group))
    for each in files:
        if each.node.size > READ_BYTES:
            await _send_large(cas, fs, response, each, min(offset, each.node.size))
    await response.write_eof()
    return response


def _groups(files: Sequence[StoredFile]) -> Iterator[Sequence[StoredFile]]:
    start = size = 0
    for end, each in enumerate(files, 1):
        size += each.node.size
        if size >= GROUP_BYTES or end - start == GROUP_FILES or end == len(files):
            yield files[start:end]
            start, size = end, 0


def _absent(cas: CAS, files: Sequence[StoredFile]) -> set[Digest]:
    pieces = (piece for each in files for piece in pieces_of(each.node))
    return {each.digest for each in pieces if each.digest and not cas.has(each.digest)}


def _packed(cas: CAS, files: Sequence[StoredFile]) -> bytes:
    parts: list[bytes] = []
    for record, node in files:
        parts += msgspec.json.encode(record), b"\n"
        parts += (cas.read(each.digest) if each.digest else each.data for each in pieces_of(node))
    return b"".join(parts)


async def _send_large(
    cas: CAS, fs: FileSystem, response: web.StreamResponse, file: StoredFile, offset: int
) -> None:
    line = {**msgspec.to_builtins(file.record), **({"offset": offset} if offset else {})}
    line["tag"] = content_tag(file.node)
    await response.write(msgspec.json.encode(line) + b"\n")
    for piece in pieces_of(file.node):
        skipped, offset = min(offset, piece.size), max(offset - piece.size, 0)
        if piece.digest is None:
            await response.write(piece.data[skipped:])
        elif skipped < piece.size:
            await fs.have_blob(piece.digest)
            descriptor = await asyncio.to_thread(cas.open, piece.digest)
            try:
                for at in range(skipped, piece.size, READ_BYTES):
                    size = min(READ_BYTES, piece.size - at)
                    await response.write(await asyncio.to_thread(os.pread, descriptor, size, at))
            finally:
                os.close(descriptor)
