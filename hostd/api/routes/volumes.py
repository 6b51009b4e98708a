"""Routes for volumes: files, changes by clients, versions, commits by code in containers."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack

import msgspec
from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import caller_of, request_id_of
from hostd.api.auth.border import own_object, unguarded
from hostd.api.route import reply, route, whole_number
from hostd.control.objects.objects import required
from hostd.control.objects.volumes import Volumes
from hostd.errors import InvalidError
from hostd.fs import CAS, FileSystem, Tree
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
from hostd.runtime.attachments import Attachments
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.store import Store

READ_BYTES = 1 << 20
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


def _done(version: int) -> web.Response:
    return reply(VolumeDone(version=version))


@route(
    "GET /volumes/{id}/files",
    query=(*AT, ("recursive", "directories below as well")),
    containers=own_object,
    rule=owner_rules.object_user,
)
async def list_volume_files(
    store: Store, volume_writer: VolumeWriter, volumes: Volumes, request: web.Request
) -> list[VolumeFile]:
    """List files of a volume."""
    tree = await _tree(store, volume_writer, volumes, request)
    path, recursive = request.query.get("path", "/"), "recursive" in request.query
    found = await asyncio.to_thread(lambda: list(listing(tree, path, recursive=recursive)))
    return [msgspec.convert(each, VolumeFile, from_attributes=True) for each in found]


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

    A file, or ``length`` bytes of it from ``offset`` on.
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
    reply=VolumeDone,
    containers=own_object,
    rule=owner_rules.object_user,
    event="put files into {}",
)
async def upload_volume_files(
    volumes: Volumes, request: web.Request, volume_id: str, wanted: VolumeUpload
) -> web.Response:
    """Put uploaded files into a volume."""
    request_id = await request_id_of(request)
    return _done(await volumes.upload(request_id, volume_id, wanted))


@route(
    "POST /volumes/{id}/remove",
    reply=VolumeDone,
    containers=own_object,
    rule=owner_rules.object_user,
    event="removed files of {}",
)
async def remove_volume_file(
    volumes: Volumes, request: web.Request, volume_id: str, wanted: VolumeRemove
) -> web.Response:
    """Remove a file or directory of a volume."""
    request_id = await request_id_of(request)
    return _done(await volumes.remove(request_id, volume_id, wanted))


@route(
    "POST /volumes/{id}/copy",
    reply=VolumeDone,
    containers=own_object,
    rule=owner_rules.object_user,
    event="copied files in {}",
)
async def copy_volume_files(
    volumes: Volumes, request: web.Request, volume_id: str, wanted: VolumeCopy
) -> web.Response:
    """Copy files inside a volume."""
    request_id = await request_id_of(request)
    return _done(await volumes.copy(request_id, volume_id, wanted))


@route("GET /volumes/{id}/versions", containers=own_object, rule=owner_rules.object_user)
async def list_volume_versions(store: Store, volume_id: str) -> list[VolumeVersion]:
    """List the versions of a volume, newest first."""
    row = await required(store, volume_id, "volume")
    versions = await store.volumes.versions(row.id)
    return [msgspec.convert(each, VolumeVersion, from_attributes=True) for each in versions]


@route(
    "POST /volumes/{id}/restore",
    reply=VolumeDone,
    containers=own_object,
    rule=owner_rules.object_owner,
    event="restored an earlier version of {}",
)
async def restore_volume(
    volumes: Volumes, request: web.Request, volume_id: str, wanted: VolumeRestore
) -> web.Response:
    """Make an earlier version of a volume the newest."""
    request_id = await request_id_of(request)
    return _done(await volumes.restore(request_id, volume_id, wanted))


def _container(request: web.Request) -> ContainerId:
    caller = caller_of(request)
    if caller is None:
        raise InvalidError(
            "only code in a container that has the volume mounted can commit or reload it",
            hint="from here, batch_upload and the other methods change it at once",
        )
    return caller


@route(
    "POST /volumes/{id}/commit",
    reply=VolumeDone,
    here=True,
    containers=unguarded,
    event="committed {}",
)
async def commit_volume(
    attachments: Attachments, request: web.Request, volume_id: str
) -> web.Response:
    """Commit what the calling container wrote.

    By code in a container, on that container's host.
    """
    caller = _container(request)
    return _done(await attachments.commit(caller, volume_id))


@route(
    "POST /volumes/{id}/reload",
    reply=VolumeDone,
    here=True,
    containers=unguarded,
    event="reloaded {}",
)
async def reload_volume(
    attachments: Attachments, request: web.Request, volume_id: str
) -> web.Response:
    """Show the calling container the newest version.

    By code in a container, on that container's host.
    """
    caller = _container(request)
    return _done(await attachments.reload(caller, volume_id))
