"""Routes for volumes: files, changes by clients, versions, commits by code in containers."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack
from itertools import islice

import msgspec
from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import RequestId, caller_of
from hostd.api.auth.border import own_object, unguarded
from hostd.api.file_stream import OFFSET_QUERY, READ_BYTES, StoredFile, send_files
from hostd.api.route import reply_list, route, whole_number
from hostd.control.objects.objects import required
from hostd.control.objects.volumes import Volumes
from hostd.errors import InvalidError
from hostd.fs import CAS, FileSystem, Tree
from hostd.fs.pieces import pieces_of
from hostd.fs.tree import Piece
from hostd.fs.volumes import find, listing, regular_files
from hostd.ids import ContainerId
from hostd.model import (
    VolumeCopy,
    VolumeDone,
    VolumeFile,
    VolumeRemove,
    VolumeRestore,
    VolumeUpload,
    VolumeVersion,
)
from hostd.model.job_files import JobFileSelection
from hostd.runtime.attachments import Attachments
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.store import Store

AT = (("path", "in the volume"), ("version", "of this version; none: the newest"))


async def _tree(
    store: Store, volume_writer: VolumeWriter, volumes: Volumes, request: web.Request
) -> Tree:
    """The files of the version that the request names, or of the newest."""
    row = await required(store, request.match_info["id"], "volume")
    wanted = request.query.get("version", "")
    if not wanted:
        return await volume_writer.tree((await volume_writer.newest(row.id))[1])
    version = await volumes.version_of(row, whole_number("version", wanted))
    return await volume_writer.tree(version.image_id)


@route(
    "GET /volumes/{id}/files",
    query=(
        *AT,
        ("recursive", "directories below as well"),
        ("limit", "at most so many; none: all"),
        ("cursor", "the next_cursor of the reply before"),
    ),
    reply=VolumeFile,
    many=True,
    containers=own_object,
    rule=owner_rules.object_user,
)
async def list_volume_files(
    store: Store, volume_writer: VolumeWriter, volumes: Volumes, request: web.Request
) -> web.Response:
    """List files of a volume."""
    tree = await _tree(store, volume_writer, volumes, request)
    path, recursive = request.query.get("path", "/"), "recursive" in request.query
    limit = whole_number("limit", request.query.get("limit", "0")) or None
    files = listing(
        tree, path, recursive=recursive, after=_path_of(request.query.get("cursor", ""))
    )

    def page() -> web.Response:
        found = [
            msgspec.convert(each, VolumeFile, from_attributes=True) for each in islice(files, limit)
        ]
        is_cut = len(found) == limit and next(files, None) is not None
        return reply_list(found, os.fsencode(found[-1].path).hex() if is_cut else None)

    return await asyncio.to_thread(page)


def _path_of(cursor: str) -> str:
    try:
        return os.fsdecode(bytes.fromhex(cursor))
    except ValueError:
        raise InvalidError(
            f"cursor is {cursor[:40]!r}, expected the next_cursor of a reply"
        ) from None


@route(
    "POST /volumes/{id}/files/batch",
    media="application/octet-stream",
    query=(AT[1], *OFFSET_QUERY),
    role="viewer",
    containers=own_object,
    rule=owner_rules.object_reader,
    event="downloaded files of {}",
)
async def read_volume_files(
    store: Store,
    cas: CAS,
    fs: FileSystem,
    volume_writer: VolumeWriter,
    volumes: Volumes,
    request: web.Request,
    wanted: JobFileSelection,
) -> web.StreamResponse:
    """Download files of a volume: of each its record as a line of JSON, then its bytes.

    Files that do not exist are left out.
    """
    tree = await _tree(store, volume_writer, volumes, request)
    files = await asyncio.to_thread(
        lambda: [StoredFile(*each) for each in regular_files(tree, wanted.paths)]
    )
    return await send_files(cas, fs, request, files)


@route(
    "GET /volumes/{id}/content",
    media="application/octet-stream",
    query=(*AT, ("offset", "first byte"), ("length", "how many bytes")),
    containers=own_object,
    rule=owner_rules.object_user,
)
async def read_volume_file(
    store: Store,
    cas: CAS,
    fs: FileSystem,
    volume_writer: VolumeWriter,
    volumes: Volumes,
    request: web.Request,
) -> web.StreamResponse:
    """Read a file of a volume.

    A request may ask for ``length`` bytes from ``offset`` on.
    """
    path = request.query.get("path", "")
    node = find(await _tree(store, volume_writer, volumes, request), path)
    if node.is_dir:
        raise InvalidError(f"{path!r} is a directory")
    start = min(node.size, whole_number("offset", request.query.get("offset", "0")))
    length = whole_number("length", request.query.get("length", str(node.size)))
    end = min(node.size, start + length)
    response = web.StreamResponse(headers={"Content-Type": "application/octet-stream"})
    response.content_length = end - start
    wanted, at = [], 0
    for piece in pieces_of(node):
        if max(start, at) < min(end, at + piece.size):
            wanted.append((piece, max(start - at, 0), min(end - at, piece.size)))
        at += piece.size
    with ExitStack() as stack:
        # All are opened first: what is missing is an error, and no answer that breaks off.
        files = [await _opened(cas, fs, piece, stack) for piece, _, _ in wanted]
        await response.prepare(request)
        for file, (piece, first, last) in zip(files, wanted, strict=True):
            if file is None:
                await response.write(piece.data[first:last])
                continue
            for offset in range(first, last, READ_BYTES):
                size = min(READ_BYTES, last - offset)
                await response.write(await asyncio.to_thread(os.pread, file, size, offset))
    return response


async def _opened(cas: CAS, fs: FileSystem, piece: Piece, stack: ExitStack) -> int | None:
    if piece.digest is None:
        return None
    await fs.have_blob(piece.digest)
    descriptor = await asyncio.to_thread(cas.open, piece.digest)
    stack.callback(os.close, descriptor)
    return descriptor


@route(
    "POST /volumes/{id}/upload",
    query=(("skip_equal", "1: a file that the volume has with the same content is no conflict"),),
    containers=own_object,
    rule=owner_rules.object_user,
    event="put files into {}",
)
async def upload_volume_files(
    volumes: Volumes,
    request: web.Request,
    request_id: RequestId,
    volume_id: str,
    wanted: VolumeUpload,
) -> VolumeDone:
    """Put uploaded files into a volume."""
    skips_equal = request.query.get("skip_equal") == "1"
    version = await volumes.upload(request_id, volume_id, wanted, skips_equal=skips_equal)
    return VolumeDone(version=version)


@route(
    "POST /volumes/{id}/remove",
    containers=own_object,
    rule=owner_rules.object_user,
    event="removed files of {}",
)
async def remove_volume_file(
    volumes: Volumes, request_id: RequestId, volume_id: str, wanted: VolumeRemove
) -> VolumeDone:
    """Remove a file or directory of a volume."""
    return VolumeDone(version=await volumes.remove(request_id, volume_id, wanted))


@route(
    "POST /volumes/{id}/copy",
    containers=own_object,
    rule=owner_rules.object_user,
    event="copied files in {}",
)
async def copy_volume_files(
    volumes: Volumes, request_id: RequestId, volume_id: str, wanted: VolumeCopy
) -> VolumeDone:
    """Copy files inside a volume."""
    return VolumeDone(version=await volumes.copy(request_id, volume_id, wanted))


@route("GET /volumes/{id}/versions", containers=own_object, rule=owner_rules.object_user)
async def list_volume_versions(store: Store, volume_id: str) -> list[VolumeVersion]:
    """List the versions of a volume, newest first."""
    row = await required(store, volume_id, "volume")
    versions = await store.volumes.versions(row.id)
    return [msgspec.convert(each, VolumeVersion, from_attributes=True) for each in versions]


@route(
    "POST /volumes/{id}/restore",
    containers=own_object,
    rule=owner_rules.object_owner,
    event="restored an earlier version of {}",
)
async def restore_volume(
    volumes: Volumes, request_id: RequestId, volume_id: str, wanted: VolumeRestore
) -> VolumeDone:
    """Make an earlier version of a volume the newest."""
    return VolumeDone(version=await volumes.restore(request_id, volume_id, wanted))


def _container(request: web.Request) -> ContainerId:
    caller = caller_of(request)
    if caller is None:
        raise InvalidError(
            "only code in a container that has the volume mounted can commit or reload it",
            hint="from here, batch_upload and the other methods change it at once",
        )
    return caller


@route("POST /volumes/{id}/commit", here=True, containers=unguarded, event="committed {}")
async def commit_volume(
    attachments: Attachments, request: web.Request, volume_id: str
) -> VolumeDone:
    """Commit what the calling container wrote.

    Code in a container asks this of that container's host.
    """
    caller = _container(request)
    return VolumeDone(version=await attachments.commit(caller, volume_id))


@route("POST /volumes/{id}/reload", here=True, containers=unguarded, event="reloaded {}")
async def reload_volume(
    attachments: Attachments, request: web.Request, volume_id: str
) -> VolumeDone:
    """Show the calling container the newest version.

    Code in a container asks this of that container's host.
    """
    caller = _container(request)
    return VolumeDone(version=await attachments.reload(caller, volume_id))
