"""Routes for volumes: files, changes by clients, versions, commits by code in containers."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack

import msgspec
from aiohttp import web

from hostd.api.auth.admission import caller_of, request_id_of
from hostd.api.auth.border import own_object, unguarded
from hostd.api.route import V1, Route, body_of, reply, reply_list, whole_number
from hostd.api.services import services_of
from hostd.control.objects import volumes
from hostd.control.objects.objects import required
from hostd.control.services import Services
from hostd.errors import InvalidError
from hostd.fs import Tree
from hostd.fs.pieces import pieces_of
from hostd.fs.tree import Piece
from hostd.fs.volumes import find, listing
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

READ_BYTES = 1 << 20


async def _tree(services: Services, request: web.Request) -> Tree:
    """The files of the version that the request names, or of the newest."""
    row = await required(services, request.match_info["id"], "volume")
    wanted = request.query.get("version", "")
    if not wanted:
        return await services.volumes.tree((await services.volumes.newest(row.id))[1])
    version = await volumes.version_of(services, row, whole_number("version", wanted))
    return await services.volumes.tree(version.image_id)


def _done(version: int) -> web.Response:
    return reply(VolumeDone(version=version))


async def list_volume_files(request: web.Request) -> web.Response:
    """GET /api/v1/volumes/{id}/files."""
    tree = await _tree(services_of(request), request)
    path, recursive = request.query.get("path", "/"), "recursive" in request.query
    found = await asyncio.to_thread(lambda: list(listing(tree, path, recursive=recursive)))
    return reply_list([msgspec.convert(each, VolumeFile, from_attributes=True) for each in found])


async def read_volume_file(request: web.Request) -> web.StreamResponse:
    """GET /api/v1/volumes/{id}/content: a file, or ``length`` bytes of it from ``offset`` on."""
    services = services_of(request)
    path = request.query.get("path", "")
    node = find(await _tree(services, request), path)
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
        files = [await _opened(services, piece, stack) for piece, _, _ in wanted]
        await response.prepare(request)
        for file, (piece, first, last) in zip(files, wanted, strict=True):
            if file is None:
                await response.write(piece.data[first:last])
                continue
            for offset in range(first, last, READ_BYTES):
                size = min(READ_BYTES, last - offset)
                await response.write(await asyncio.to_thread(os.pread, file, size, offset))
    return response


async def _opened(services: Services, piece: Piece, stack: ExitStack) -> int | None:
    if piece.digest is None:
        return None
    await services.fs.have_blob(piece.digest)
    descriptor = await asyncio.to_thread(services.cas.open, piece.digest)
    stack.callback(os.close, descriptor)
    return descriptor


async def upload_volume_files(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/upload."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, VolumeUpload)
    return _done(await volumes.upload(services, request_id, request.match_info["id"], wanted))


async def remove_volume_file(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/remove."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, VolumeRemove)
    return _done(await volumes.remove(services, request_id, request.match_info["id"], wanted))


async def copy_volume_files(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/copy."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, VolumeCopy)
    return _done(await volumes.copy(services, request_id, request.match_info["id"], wanted))


async def list_volume_versions(request: web.Request) -> web.Response:
    """GET /api/v1/volumes/{id}/versions."""
    services = services_of(request)
    row = await required(services, request.match_info["id"], "volume")
    versions = await services.store.volumes.versions(row.id)
    return reply_list(
        [msgspec.convert(each, VolumeVersion, from_attributes=True) for each in versions]
    )


async def restore_volume(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/restore."""
    services, request_id = services_of(request), await request_id_of(request)
    wanted = await body_of(request, VolumeRestore)
    return _done(await volumes.restore(services, request_id, request.match_info["id"], wanted))


def _container(request: web.Request) -> ContainerId:
    caller = caller_of(request)
    if caller is None:
        raise InvalidError(
            "only code in a container that has the volume mounted can commit or reload it",
            hint="from here, batch_upload and the other methods change it at once",
        )
    return caller


async def commit_volume(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/commit: by code in a container, on that container's host."""
    attachments, caller = services_of(request).attachments, _container(request)
    return _done(await attachments.commit(caller, request.match_info["id"]))


async def reload_volume(request: web.Request) -> web.Response:
    """POST /api/v1/volumes/{id}/reload: by code in a container, on that container's host."""
    attachments, caller = services_of(request).attachments, _container(request)
    return _done(await attachments.reload(caller, request.match_info["id"]))


ONE = V1 + "/volumes/{id}"
AT = (("path", "in the volume"), ("version", "of this version; none: the newest"))
ROUTES = (
    Route(
        "GET",
        ONE + "/files",
        list_volume_files,
        "List files of a volume",
        reply=VolumeFile,
        many=True,
        query=(*AT, ("recursive", "directories below as well")),
        containers=own_object,
    ),
    Route(
        "GET",
        ONE + "/content",
        read_volume_file,
        "Read a file of a volume",
        media="application/octet-stream",
        query=(*AT, ("offset", "first byte"), ("length", "how many bytes")),
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/upload",
        upload_volume_files,
        "Put uploaded files into a volume",
        request=VolumeUpload,
        reply=VolumeDone,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/remove",
        remove_volume_file,
        "Remove a file or directory of a volume",
        request=VolumeRemove,
        reply=VolumeDone,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/copy",
        copy_volume_files,
        "Copy files inside a volume",
        request=VolumeCopy,
        reply=VolumeDone,
        containers=own_object,
    ),
    Route(
        "GET",
        ONE + "/versions",
        list_volume_versions,
        "List the versions of a volume, newest first",
        reply=VolumeVersion,
        many=True,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/restore",
        restore_volume,
        "Make an earlier version of a volume the newest",
        request=VolumeRestore,
        reply=VolumeDone,
        containers=own_object,
    ),
    Route(
        "POST",
        ONE + "/commit",
        commit_volume,
        "Commit what the calling container wrote",
        reply=VolumeDone,
        here=True,
        containers=unguarded,
    ),
    Route(
        "POST",
        ONE + "/reload",
        reload_volume,
        "Show the calling container the newest version",
        reply=VolumeDone,
        here=True,
        containers=unguarded,
    ),
)
