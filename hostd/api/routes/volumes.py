"""Routes for volumes: files, changes by clients, versions, commits by code in containers."""

from __future__ import annotations

import asyncio
import os
from itertools import islice

import msgspec
from aiohttp import web

from hostd.api.auth import owner_rules
from hostd.api.auth.admission import Owner, RequestId, caller_of, owner_of, warn, workspace_of
from hostd.api.auth.border import own_object, unguarded
from hostd.api.auth.unix_identity import author_of
from hostd.api.downloads import Downloads
from hostd.api.file_stream import OFFSET_QUERY, StoredFile
from hostd.api.route import reply, route, whole_number
from hostd.api.routes.events import add_to_event
from hostd.control.objects.volume_reads import OpenVersion, VolumeReads
from hostd.control.objects.volumes import Volumes
from hostd.control.storage.accounts.upload_quotas import UploadQuotas
from hostd.control.storage.leases import Lease, Leases
from hostd.errors import InvalidError
from hostd.fs.volumes import find, listing, regular_files
from hostd.ids import ContainerId
from hostd.model import (
    Done,
    VolumeCopy,
    VolumeDone,
    VolumeFile,
    VolumeRemove,
    VolumeRestore,
    VolumeUpload,
    VolumeVersion,
)
from hostd.model.job_files import JobFileSelection
from hostd.model.objects import VolumeFileList
from hostd.runtime.attachments import Attachments

AT = (("path", "in the volume"), ("version", "of this version; none: the newest"))
LEASE = ("lease", "1: keep the version for an hour, so that further requests can name it")
CONFLICT = ("conflict", "read the lost copy that this conflict keeps, in place of a version")
LEASED_VERSION = "Hostd-Leased-Version"


def _version(request: web.Request) -> int | None:
    wanted = request.query.get("version", "")
    return whole_number("version", wanted) if wanted else None


async def _opened(
    reads: VolumeReads, request: web.Request, volume_id: str, number: int | None
) -> OpenVersion:
    version = await reads.open(volume_id, number, saves="saved" not in request.query)
    warn(request, version.warning)
    return version


async def _opened_files(reads: VolumeReads, request: web.Request, volume_id: str) -> OpenVersion:
    """Return the version or the conflict that a request names."""
    if not (conflict := request.query.get("conflict")):
        return await _opened(reads, request, volume_id, _version(request))
    if "version" in request.query or "lease" in request.query:
        raise InvalidError("a conflict has no versions, so leave out version and lease")
    tree = await reads.open_conflict(volume_id, whole_number("conflict", conflict))
    return OpenVersion(0, tree, Lease(volume_id, "", ""))


@route(
    "GET /volumes/{id}/files",
    public=True,
    reads_volumes=True,
    query=(
        *AT,
        ("recursive", "directories below as well"),
        ("saved", "1: list a live volume as it was last saved, which costs its host nothing"),
        ("limit", "at most so many; none: all"),
        ("cursor", "the next_cursor of the reply before"),
        LEASE,
    ),
    reply=VolumeFileList,
    containers=own_object,
    rule=owner_rules.object_user,
)
async def list_volume_files(
    reads: VolumeReads, leases: Leases, request: web.Request, volume_id: str
) -> web.Response:
    """List files of a volume.

    All pages of a listing are of the same version.
    """
    path, recursive = request.query.get("path", "/"), "recursive" in request.query
    limit = whole_number("limit", request.query.get("limit", "0")) or None
    continued, after = _place_of(request.query.get("cursor", ""))
    version = await _opened(reads, request, volume_id, continued or _version(request))
    files = listing(version.tree, path, recursive=recursive, after=after)

    def page() -> tuple[list[VolumeFile], bool]:
        found = [
            msgspec.convert(each, VolumeFile, from_attributes=True) for each in islice(files, limit)
        ]
        return found, len(found) == limit and next(files, None) is not None

    items, is_cut = await asyncio.to_thread(page)
    is_leased = (is_cut or "lease" in request.query) and await leases.renew(version.lease)
    prefix = f"{version.number}." if is_leased else ""
    found = VolumeFileList(
        items=items,
        next_cursor=prefix + os.fsencode(items[-1].path).hex() if is_cut else None,
        leased_version=version.number if is_leased else None,
    )
    return await asyncio.to_thread(reply, found)


def _place_of(cursor: str) -> tuple[int | None, str]:
    """Return the version of a cursor, if it has one, and the last path of its page."""
    version, _, path = cursor.rpartition(".")
    try:
        return whole_number("cursor", version) if version else None, os.fsdecode(
            bytes.fromhex(path)
        )
    except ValueError:
        raise InvalidError(
            f"cursor is {cursor[:40]!r}, expected the next_cursor of a reply"
        ) from None


@route(
    "POST /volumes/{id}/files/batch",
    public=False,
    sends_files=True,
    grows=True,
    media="application/octet-stream",
    query=(AT[1], LEASE, CONFLICT, *OFFSET_QUERY),
    role="viewer",
    containers=own_object,
    rule=owner_rules.object_reader,
    event="downloaded files of {}",
)
async def read_volume_files(
    downloads: Downloads,
    reads: VolumeReads,
    request: web.Request,
    volume_id: str,
    wanted: JobFileSelection,
) -> web.StreamResponse:
    """Download files of a volume: of each its record as a line of JSON, then its bytes.

    Files that do not exist are left out.
    """
    version = await _opened_files(reads, request, volume_id)
    files = await asyncio.to_thread(
        lambda: [StoredFile(*each) for each in regular_files(version.tree, wanted.paths)]
    )
    lease = version.lease if "lease" in request.query else None
    return await downloads.send_files(request, files, lease)


@route(
    "GET /volumes/{id}/content",
    public=True,
    sends_files=True,
    reads_volumes=True,
    media="application/octet-stream",
    query=(*AT, ("offset", "first byte"), ("length", "how many bytes"), LEASE, CONFLICT),
    containers=own_object,
    rule=owner_rules.object_user,
)
async def read_volume_file(
    downloads: Downloads,
    reads: VolumeReads,
    leases: Leases,
    request: web.Request,
    volume_id: str,
) -> web.StreamResponse:
    """Read a file of a volume.

    A request may ask for ``length`` bytes from ``offset`` on. If it asks for a lease and gets only
    a part of the file, the header ``Hostd-Leased-Version`` has the version.
    """
    path = request.query.get("path", "")
    version = await _opened_files(reads, request, volume_id)
    node = find(version.tree, path)
    if node.is_dir:
        raise InvalidError(f"{path!r} is a directory")
    start = min(node.size, whole_number("offset", request.query.get("offset", "0")))
    length = whole_number("length", request.query.get("length", str(node.size)))
    headers = {}
    may_go_on = "lease" in request.query and (start > 0 or length <= node.size)
    if may_go_on and await leases.renew(version.lease):
        headers[LEASED_VERSION] = str(version.number)
    return await downloads.send_content(request, node, headers, start=start, end=start + length)


@route(
    "POST /volumes/{id}/upload",
    public=True,
    reads_volumes=True,
    reports_writes=True,
    query=(("skip_equal", "1: a file that the volume has with the same content is no conflict"),),
    containers=own_object,
    rule=owner_rules.object_user,
    event="put files into {}",
)
async def upload_volume_files(
    volumes: Volumes,
    quotas: UploadQuotas,
    request: web.Request,
    request_id: RequestId,
    volume_id: str,
    wanted: VolumeUpload,
) -> VolumeDone:
    """Put uploaded files into a volume."""
    skips_equal = request.query.get("skip_equal") == "1"
    async with quotas.putting(volume_id, wanted, author_of(request)):
        version = await volumes.upload(
            request_id, volume_id, wanted, user=owner_of(request), skips_equal=skips_equal
        )
    return VolumeDone(version=version)


@route(
    "POST /volumes/{id}/remove",
    public=True,
    reads_volumes=True,
    reports_writes=True,
    containers=own_object,
    rule=owner_rules.object_user,
    event="removed files of {}",
)
async def remove_volume_file(
    volumes: Volumes,
    request: web.Request,
    request_id: RequestId,
    volume_id: str,
    wanted: VolumeRemove,
) -> VolumeDone:
    """Remove a file or directory of a volume."""
    add_to_event(request, f": {wanted.path}", is_private=True)
    user = owner_of(request)
    return VolumeDone(version=await volumes.remove(request_id, volume_id, wanted, user=user))


@route(
    "POST /volumes/{id}/copy",
    public=True,
    reads_volumes=True,
    reports_writes=True,
    containers=own_object,
    rule=owner_rules.object_user,
    event="copied files in {}",
)
async def copy_volume_files(
    volumes: Volumes,
    reads: VolumeReads,
    leases: Leases,
    request: web.Request,
    request_id: RequestId,
    user: Owner,
    volume_id: str,
    wanted: VolumeCopy,
) -> VolumeDone:
    """Copy files inside a volume."""
    add_to_event(request, f" to {wanted.target}", is_private=True)
    origin = None
    if wanted.version is not None:
        add_to_event(request, f" from version {wanted.version}")
        earlier = await reads.open(volume_id, wanted.version)
        await leases.renew(earlier.lease)  # Its content must stay until the new version names it.
        origin = earlier.tree
    version = await volumes.copy(request_id, volume_id, wanted, user=user, origin=origin)
    return VolumeDone(version=version)


@route(
    "GET /volumes/{id}/versions", public=True, containers=own_object, rule=owner_rules.object_user
)
async def list_volume_versions(volumes: Volumes, volume_id: str) -> list[VolumeVersion]:
    """List the versions of a volume, newest first."""
    return await volumes.versions(volume_id)


@route(
    "POST /volumes/{id}/restore",
    public=False,
    reads_volumes=True,
    reports_writes=True,
    containers=own_object,
    rule=owner_rules.object_owner,
    event="restored an earlier version of {}",
)
async def restore_volume(
    volumes: Volumes,
    request: web.Request,
    request_id: RequestId,
    volume_id: str,
    wanted: VolumeRestore,
) -> VolumeDone:
    """Make an earlier version of a volume the newest."""
    add_to_event(request, f": version {wanted.version}")
    user = owner_of(request)
    return VolumeDone(version=await volumes.restore(request_id, volume_id, wanted, user=user))


def _container(request: web.Request) -> ContainerId:
    caller = caller_of(request) or ContainerId(workspace_of(request))
    if not caller:
        raise InvalidError(
            "only code in a container that has the volume mounted can commit or reload it",
            hint="from here, batch_upload and the other methods change it at once",
        )
    return caller


@route(
    "POST /volumes/{id}/commit",
    public=False,
    grows=True,
    here=True,
    containers=unguarded,
    event="committed {}",
)
async def commit_volume(
    attachments: Attachments, request: web.Request, volume_id: str
) -> VolumeDone:
    """Commit what the calling container wrote.

    Code in a container asks this of that container's host.
    """
    caller = _container(request)
    return VolumeDone(version=await attachments.commit(caller, volume_id))


@route("POST /volume-sync", public=False, here=True, containers=unguarded)
async def sync_volumes(attachments: Attachments, request: web.Request) -> Done:
    """Commit the calling container's volumes, and let it catch up with them.

    The SDK asks this of a function's host around the calls that the function makes.
    """
    caller = _container(request)
    await attachments.settle(caller)
    await attachments.catch_up(caller)
    return Done()


@route(
    "POST /volumes/{id}/reload",
    public=False,
    grows=True,
    here=True,
    containers=unguarded,
    event="reloaded {}",
)
async def reload_volume(
    attachments: Attachments, request: web.Request, volume_id: str
) -> VolumeDone:
    """Show the calling container the newest version.

    Code in a container asks this of that container's host.
    """
    caller = _container(request)
    return VolumeDone(version=await attachments.reload(caller, volume_id))
