"""Changes of volumes by clients, and the space that volumes take."""

from __future__ import annotations

import asyncio
import functools
import os
from collections.abc import Sequence

from hostd.control.apps.registration import digests_of
from hostd.control.objects.objects import object_info, required
from hostd.control.objects.repeats import repeatable
from hostd.control.services import Services
from hostd.errors import AlreadyExistsError, NotFoundError
from hostd.fs import Node, directory, symlink
from hostd.fs.volumes import with_copies, with_files, without
from hostd.ids import Digest, ImageId
from hostd.model import (
    ObjectInfo,
    SourceFile,
    VolumeCopy,
    VolumeRemove,
    VolumeRestore,
    VolumeUpload,
    VolumeUsage,
)
from hostd.model.objects import DeletedVolume, VolumeUndelete
from hostd.store import ObjectRow, VersionRow
from hostd.store.deleted_volumes import DropDeletedVolumes, UndeleteVolume, not_deleted
from hostd.store.volumes import PruneVolume, SetQuota


def _nodes(
    services: Services, files: list[SourceFile], blobs: dict[str, Digest], now_ns: int
) -> list[tuple[str, Node]]:
    """In a thread: small files are read into the index."""
    nodes = []
    for file in files:
        if file.kind == "dir":
            node = directory(file.mode, mtime_ns=now_ns)
        elif file.kind == "symlink":
            node = symlink(os.fsencode(file.target or ""), mtime_ns=now_ns)
        elif file.digest not in blobs:
            raise NotFoundError(
                f"file {file.path} ({file.digest}) was not uploaded",
                hint="PUT /api/v1/blobs/{digest} what POST /api/v1/blobs/missing names",
            )
        else:
            node = services.images.file_node(blobs[file.digest], file.mode, mtime_ns=now_ns)
        nodes.append((file.path, node))
    return nodes


async def usage(
    services: Services, volumes: Sequence[ObjectRow], *, subject: str, name: str
) -> VolumeUsage:
    """What these volumes take together, and the quota of ``subject``: a volume or a user."""
    logical_bytes, kept = 0, dict[ImageId, None]()
    for volume in volumes:
        versions = await services.store.volumes.versions(volume.id)
        logical_bytes += versions[0].size_bytes if versions else 0
        kept |= dict.fromkeys(version.image_id for version in versions)
    space = await services.volumes.space({volume.id for volume in volumes}, kept)
    return VolumeUsage(
        id=subject,
        name=name,
        logical_bytes=logical_bytes,
        physical_bytes=space.kept_bytes,
        garbage_bytes=space.garbage_bytes,
        quota_bytes=(await services.store.volumes.quotas()).get(subject),
    )


@repeatable
async def upload(services: Services, request_id: str, volume_id: str, wanted: VolumeUpload) -> int:
    """Put uploaded files into a volume; the number of the new version."""
    blobs = await digests_of(services, [f.digest for f in wanted.files if f.digest is not None])
    now_ns = services.clock.wall_us() * 1000
    make = functools.partial(_nodes, services, wanted.files, blobs, now_ns)
    files = await asyncio.to_thread(make)
    edit = functools.partial(with_files, files=files, force=wanted.force, now_ns=now_ns)
    return (await services.volumes.change(volume_id, edit, request_id=request_id)).version


@repeatable
async def remove(services: Services, request_id: str, volume_id: str, wanted: VolumeRemove) -> int:
    """Remove a file or a directory; the number of the new version."""
    edit = functools.partial(without, path=wanted.path, recursive=wanted.recursive)
    return (await services.volumes.change(volume_id, edit, request_id=request_id)).version


@repeatable
async def copy(services: Services, request_id: str, volume_id: str, wanted: VolumeCopy) -> int:
    """Copy files inside a volume; the number of the new version."""
    edit = functools.partial(
        with_copies,
        sources=wanted.sources,
        target=wanted.target,
        recursive=wanted.recursive,
        now_ns=services.clock.wall_us() * 1000,
    )
    return (await services.volumes.change(volume_id, edit, request_id=request_id)).version


@repeatable
async def restore(
    services: Services, request_id: str, volume_id: str, wanted: VolumeRestore
) -> int:
    """Make an earlier version the newest; the number of the new version."""
    row = await required(services, volume_id, "volume")
    version = await version_of(services, row, wanted.version)
    return (await services.volumes.restore(row.id, version, request_id=request_id)).version


async def version_of(services: Services, volume: ObjectRow, number: int) -> VersionRow:
    """A version of a volume; NotFoundError."""
    version = await services.store.volumes.version(volume.id, number)
    if version is None:
        raise NotFoundError(
            f"volume {volume.name} has no version {number}",
            hint="hostctl volume versions lists them",
        )
    return version


async def usage_by_user(services: Services) -> list[VolumeUsage]:
    """What the volumes of each user take, over all environments."""
    names = {user.id: user.name for user in await services.store.users.all()} | {"": ""}
    owned: dict[str, list[ObjectRow]] = {user_id: [] for user_id in names}
    for row in await services.store.objects.all("volume"):
        owned.get(row.owner, owned[""]).append(row)
    return [await usage(services, owned[key], subject=key, name=names[key]) for key in names]


async def set_quota(services: Services, subject: str, size_bytes: int | None) -> None:
    """Limit a volume, or the volumes of a user; None: no limit."""
    at_us = services.clock.wall_us()
    await services.store.propose(SetQuota(at_us=at_us, subject=subject, size_bytes=size_bytes))


@repeatable
async def prune(services: Services, request_id: str, volume_id: str) -> int:
    """Drop all versions but the newest; how many those were."""
    newest, _ = await services.volumes.newest(volume_id)
    command = PruneVolume(at_us=services.clock.wall_us(), volume_id=volume_id, version=newest)
    dropped = await services.store.propose_once(command, request_id)
    assert isinstance(dropped, int), dropped
    return dropped


async def _deleted(services: Services, volume_id: str) -> DeletedVolume:
    for found in await services.store.deleted_volumes.all(
        services.clock.wall_us(), volume_id=volume_id
    ):
        return found
    raise not_deleted(volume_id)


async def undelete(
    services: Services, request_id: str, volume_id: str, wanted: VolumeUndelete
) -> ObjectInfo:
    """Bring a deleted volume back."""
    await _undelete(services, request_id, volume_id, wanted)
    return object_info(await required(services, volume_id, "volume"))


@repeatable
async def _undelete(
    services: Services, request_id: str, volume_id: str, wanted: VolumeUndelete
) -> None:
    name = wanted.name or (await _deleted(services, volume_id)).name
    command = UndeleteVolume(at_us=services.clock.wall_us(), id=volume_id, name=name)
    try:
        await services.store.propose_once(command, request_id)
    except AlreadyExistsError as error:
        hint = f"give it another name: hostctl volume undelete {volume_id} --as NAME"
        raise AlreadyExistsError(error.text, hint=hint) from None


@repeatable
async def purge(services: Services, request_id: str, volume_id: str) -> DeletedVolume:
    """Give up a deleted volume before its day is over."""
    found = await _deleted(services, volume_id)
    command = DropDeletedVolumes(at_us=services.clock.wall_us(), id=volume_id)
    await services.store.propose_once(command, request_id, found)
    return found
