"""Changes of volumes by clients, and the space that volumes take."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import repeat

from hostd.clock import Clock, retention_time_us
from hostd.control.objects.objects import object_info, required
from hostd.control.objects.repeats import repeatable
from hostd.control.objects.values import Uploads
from hostd.control.storage.history_limit import HistoryLimit
from hostd.errors import AlreadyExistsError, NotFoundError, ResourceExhaustedError
from hostd.fs import ImageStore, Node, Tree
from hostd.fs.cas import removing_files
from hostd.fs.image import Described, SourceEntry
from hostd.fs.volumes import (
    LargeCopyError,
    check_names_fit,
    with_copies,
    with_files,
    with_tree,
    without,
)
from hostd.ids import ImageId
from hostd.linux import libc
from hostd.model import (
    ObjectInfo,
    VolumeCopy,
    VolumeRemove,
    VolumeRestore,
    VolumeUpload,
    VolumeUsage,
    VolumeVersion,
)
from hostd.model.conflicts import VolumeAuthor
from hostd.model.objects import DeletedVolume, VolumeUndelete
from hostd.runtime.volumes.live.requests import Request
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.runtime.volumes.writers.commit_waits import CommitWaits
from hostd.shared.file_names import unspell
from hostd.shared.limits import VOLUME_BYTES_MAX
from hostd.store import ObjectRow, Store, VersionRow
from hostd.store.files import served_weights
from hostd.store.files.conflicts import DropConflicts
from hostd.store.files.deleted_volumes import DropDeletedVolumes, UndeleteVolume, not_deleted
from hostd.store.volumes import PruneVolume, SetQuota

COPIED_NAMES_MAX = 100_000
"""The pool makes a copy of more names."""
MANY_FILES = 50_000
"""An upload of so many leaves enough freed memory behind to be worth giving back."""


def _growth(tree: Tree, layer: Node) -> int:
    """Return how many more bytes a tree has with the files of a layer."""
    pairs = ((tree.lookup(path), new) for path, new in Tree(layer).walk() if not new.is_dir)
    return sum(new.size - (old.size if old else 0) for old, new in pairs)


@dataclass(frozen=True)
class Volumes:
    """Changes the files, versions and quotas of volumes."""

    store: Store
    clock: Clock
    images: ImageStore
    volume_writer: VolumeWriter
    uploads: Uploads
    history_limit: HistoryLimit
    commit_waits: CommitWaits

    def _nodes(
        self, files: list[SourceEntry], described: Described, times_ns: Iterable[int]
    ) -> list[tuple[str, Node]]:
        """In a thread: small files are read into the index."""
        nodes = []
        for (path, blob, mode, kind, spelled), time_ns in zip(files, times_ns, strict=False):
            target = spelled and os.fsdecode(unspell(spelled))
            entry = path, blob, mode, kind, target
            nodes.append((path, self.images.source_node(entry, described, mtime_ns=time_ns)))
        return nodes

    async def usage(self, volumes: Sequence[ObjectRow], *, subject: str, name: str) -> VolumeUsage:
        """What these volumes take together, and the quota of ``subject``: a volume or a user."""
        logical_bytes, kept = 0, dict[ImageId, None]()
        for volume in volumes:
            await self.history_limit.apply(volume.id)  # It may not have seen the last commit yet.
            versions = await self.store.volumes.versions(volume.id)
            logical_bytes += versions[0].size_bytes if versions else 0
            kept |= dict.fromkeys(version.image_id for version in versions)
            kept |= dict.fromkeys(e.image_id for e in await self.store.served_weights.of(volume.id))
            kept |= dict.fromkeys(await self.store.conflicts.images(volume.id))
        space = await self.volume_writer.space({volume.id for volume in volumes}, kept)
        return VolumeUsage(
            id=subject,
            name=name,
            logical_bytes=logical_bytes,
            physical_bytes=space.kept_bytes,
            garbage_bytes=space.garbage_bytes,
            quota_bytes=(await self.store.volumes.quotas()).get(subject),
        )

    @repeatable
    async def upload(
        self,
        request_id: str,
        volume_id: str,
        wanted: VolumeUpload,
        *,
        user: str,
        skips_equal: bool = False,
    ) -> int:
        """Put uploaded files into a volume; the number of the new version."""
        latest = await self.store.volumes.latest(volume_id)
        check_names_fit(latest.entries if latest else 0, len(wanted.files))
        now_ns = self.clock.wall_us() * 1000
        tree = wanted.tree
        make = functools.partial(self._nodes, times_ns=tree.times_ns if tree else repeat(now_ns))
        layer_with = functools.partial(with_tree, top=tree.directory) if tree else with_files
        files = await self.uploads.with_entries(wanted.files, make)
        room = VOLUME_BYTES_MAX - (latest.size_bytes if latest else 0)

        def edit(old: Tree) -> Node:
            layer = layer_with(
                old, files, force=wanted.force, skips_equal=skips_equal, now_ns=now_ns
            )
            if sum(node.size for _, node in files) > room and _growth(old, layer) > max(room, 0):
                raise ResourceExhaustedError(
                    f"uploads may fill a volume with {VOLUME_BYTES_MAX / 2**40:g} TiB at most",
                    hint="divide the files among several volumes",
                )
            return layer

        await self.commit_waits.before_change(volume_id)
        done = await self.volume_writer.change(
            volume_id, edit, author=VolumeAuthor(title="upload", owner=user), request_id=request_id
        )
        await self.uploads.drop_spare(node.digest for _, node in files if node.digest)
        if len(files) >= MANY_FILES:
            await asyncio.to_thread(libc.return_free_memory)
        return done.version

    @repeatable
    async def remove(
        self, request_id: str, volume_id: str, wanted: VolumeRemove, *, user: str
    ) -> int:
        """Remove a file or a directory; the number of the new version."""
        live = self.volume_writer.live
        if live is not None and (row := await self.store.live_volumes.get(volume_id)):
            removal = Request(
                "remove", row.id, row.epoch, (), wanted.path, wanted.recursive, request_id
            )
            return await live.send(row, removal)
        edit = functools.partial(without, path=wanted.path, recursive=wanted.recursive)
        await self.commit_waits.before_change(volume_id)
        author = VolumeAuthor(title="removal", owner=user)
        with removing_files():
            done = await self.volume_writer.change(
                volume_id, edit, author=author, request_id=request_id
            )
        return done.version

    @repeatable
    async def copy(
        self,
        request_id: str,
        volume_id: str,
        wanted: VolumeCopy,
        *,
        user: str,
        origin: Tree | None = None,
    ) -> int:
        """Copy files inside a volume, or from its earlier tree ``origin``; the new version."""
        latest = await self.store.volumes.latest(volume_id)
        edit = functools.partial(
            with_copies,
            entries=latest.entries if latest else 0,
            sources=wanted.sources,
            target=wanted.target,
            recursive=wanted.recursive,
            origin=origin,
            now_ns=self.clock.wall_us() * 1000,
        )
        author = VolumeAuthor(title="copy", owner=user)
        await self.commit_waits.before_read(volume_id)
        change = functools.partial(
            self.volume_writer.change, volume_id, author=author, request_id=request_id
        )
        with contextlib.suppress(LargeCopyError):
            return (await change(functools.partial(edit, names_max=COPIED_NAMES_MAX))).version
        if origin is not None:
            raise ResourceExhaustedError(
                f"at most {COPIED_NAMES_MAX:,} files at once can be copied from an earlier version",
                hint="copy its subdirectories one by one, or restore the whole version",
            )
        done = await change(edit, in_pool=True)
        return done.version

    async def discard_conflict(self, conflict_id: int) -> None:
        """Give up the kept copy of a lost file."""
        await self.store.propose(DropConflicts(at_us=self.clock.wall_us(), ids=(conflict_id,)))

    @repeatable
    async def restore(
        self, request_id: str, volume_id: str, wanted: VolumeRestore, *, user: str
    ) -> int:
        """Make an earlier version the newest; the number of the new version."""
        row = await required(self.store, volume_id, "volume")
        version = await self.version_of(row, wanted.version)
        await self.commit_waits.before_change(row.id)
        author = VolumeAuthor(title="restore", owner=user)
        done = await self.volume_writer.restore(
            row.id, version, author=author, request_id=request_id
        )
        return done.version

    async def version_of(self, volume: ObjectRow, number: int) -> VersionRow:
        """A version of a volume; NotFoundError."""
        version = await self.store.volumes.version(volume.id, number)
        if version is None:
            raise NotFoundError(
                f"volume {volume.name} has no version {number}",
                hint="hostctl volume versions lists them",
            )
        return version

    async def versions(self, volume_id: str) -> list[VolumeVersion]:
        """Return the versions that can be read or restored, newest first, with their readers."""
        await required(self.store, volume_id, "volume")
        retired = self.store.retired_versions
        jobs, served = (
            await retired.job_counts(volume_id),
            await self.store.served_weights.of(volume_id),
        )
        retained = {
            each.version for each in await retired.retained() if each.volume_id == volume_id
        }
        return [
            VolumeVersion(
                version=row.version,
                entries=row.entries,
                size_bytes=row.size_bytes,
                writer=row.writer,
                author=row.author,
                at_us=row.at_us,
                jobs=jobs.get(row.image_id, 0),
                models=[each.model for each in served if each.version == row.version],
                is_retained=row.version in retained,
            )
            for row in await self.store.volumes.versions(volume_id)
        ]

    async def usage_by_user(self) -> list[VolumeUsage]:
        """What the volumes of each user take, over all environments."""
        names = {user.id: user.name for user in await self.store.users.all()} | {"": ""}
        owned: dict[str, list[ObjectRow]] = {user_id: [] for user_id in names}
        for row in await self.store.objects.all("volume"):
            if row.owner_name != served_weights.OWNER:  # The original counts these versions.
                owned.get(row.owner, owned[""]).append(row)
        return [await self.usage(owned[key], subject=key, name=names[key]) for key in names]

    async def set_quota(self, subject: str, size_bytes: int | None) -> None:
        """Limit a volume, or the volumes of a user; None: no limit."""
        at_us = self.clock.wall_us()
        await self.store.propose(SetQuota(at_us=at_us, subject=subject, size_bytes=size_bytes))

    @repeatable
    async def prune(self, request_id: str, volume_id: str) -> int:
        """Drop all versions but the newest; how many those were."""
        newest, _ = await self.volume_writer.newest(volume_id)
        command = PruneVolume(at_us=self.clock.wall_us(), volume_id=volume_id, version=newest)
        dropped = await self.store.propose_once(command, request_id)
        assert isinstance(dropped, int), dropped
        return dropped

    async def _deleted(self, volume_id: str) -> DeletedVolume:
        for found in await self.store.deleted_volumes.all(
            self.clock.wall_us(), volume_id=volume_id
        ):
            return found
        raise not_deleted(volume_id)

    async def undelete(self, request_id: str, volume_id: str, wanted: VolumeUndelete) -> ObjectInfo:
        """Bring a deleted volume back."""
        await self._undelete(request_id, volume_id, wanted)
        return object_info(self.store, await required(self.store, volume_id, "volume"))

    @repeatable
    async def _undelete(self, request_id: str, volume_id: str, wanted: VolumeUndelete) -> None:
        name = wanted.name or (await self._deleted(volume_id)).name
        command = UndeleteVolume(at_us=self.clock.wall_us(), id=volume_id, name=name)
        try:
            await self.store.propose_once(command, request_id)
        except AlreadyExistsError as error:
            hint = f"give it another name: hostctl volume undelete {volume_id} --as NAME"
            raise AlreadyExistsError(error.text, hint=hint) from None

    @repeatable
    async def purge(self, request_id: str, volume_id: str) -> DeletedVolume:
        """Give up a deleted volume before its day is over."""
        found = await self._deleted(volume_id)
        command = DropDeletedVolumes(at_us=retention_time_us(self.clock.wall_us()), id=volume_id)
        await self.store.propose_once(command, request_id, found)
        return found
