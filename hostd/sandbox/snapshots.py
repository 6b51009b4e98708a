"""Snapshots of a running sandbox: of its files, or of its files and its memory together.

Memory is gVisor's checkpoint, stored as the files of an image: so it is copied to other hosts,
fetched when it is read and collected like all content. A checkpoint can reconnect the streams of
the container's first process and no others. So such a sandbox runs its own command as that process,
and is not saved while any program holds the streams of an ``exec``. Whatever else an ``exec`` left
running, gVisor ends in the restored sandbox.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from msgspec.structs import asdict, replace

from hostd.clock import Clock, retention_time_us, scaled
from hostd.errors import ConflictError, ContainerStartError, Error, InvalidError
from hostd.fs import CAS, FileSystem, ImageStore, RootFS, ingest_directory
from hostd.ids import HostId, ImageId, new_id
from hostd.model import ImageConfig, SnapshotRequest
from hostd.runtime import Container, ContainerSpec
from hostd.runtime.attachments import Attachments
from hostd.sandbox.mounts import Mounts
from hostd.sandbox.sandbox import Sandbox
from hostd.store import ExpireImages, Store
from hostd.store.images import NEVER_US
from hostd.store.memory_snapshots import MemorySnapshot, RecordMemorySnapshot

EXPIRE_EVERY_S = scaled(2.0)
EXPIRED_PER_SEARCH = 20


class Images(Protocol):
    """Makes images; ``hostd.build.Builder``."""

    async def snapshot(
        self,
        parent: ImageId,
        root: RootFS,
        spec: ContainerSpec | None,
        *,
        owner: str,
        history: str,
        directory: str | None,
        expires_at_us: int,
    ) -> ImageId:
        """An image of a container's files, while nothing writes to them."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Snapshots:
    """Takes and restores those of this host's sandboxes. A sandbox stands still meanwhile."""

    builder: Images
    attachments: Attachments
    images: ImageStore
    cas: CAS
    fs: FileSystem
    store: Store
    clock: Clock
    host_id: HostId
    secure: Callable[[ImageId], Awaitable[None]]
    """Returns when enough hosts have an image."""

    async def of_files(self, sandbox: Sandbox, wanted: SnapshotRequest) -> ImageId:
        """An image of a sandbox's files as they are now.

        Raises:
            ConflictError: it has ended.
            StorageFullError: no space for what it wrote.
        """

        async def take(mounts: Mounts) -> ImageId:
            async with sandbox.running().frozen():
                return await self._image(sandbox, mounts, wanted.path, self._end_us(wanted.ttl_s))

        return await sandbox.with_mounts(take)

    async def of_memory(self, sandbox: Sandbox, ttl_s: float) -> MemorySnapshot:
        """Save its programs with its files. It goes on, also when this fails.

        Raises:
            InvalidError: it was not made for this.
            ConflictError: it has ended, or holds something that cannot be saved.
            StorageFullError: no space is left.
        """
        if not sandbox.request.memory_snapshots:
            raise InvalidError(
                f"sandbox {sandbox.id} was not made for snapshots of its memory",
                hint="Sandbox.create(…, enable_memory_snapshot=True), or create --checkpoints",
            )
        end_us = self._end_us(ttl_s)
        snapshot = await sandbox.with_mounts(lambda mounts: self._save(sandbox, mounts, end_us))
        await self.secure(snapshot.memory)
        record = RecordMemorySnapshot(at_us=self.clock.wall_us(), snapshot=snapshot)
        await self.store.propose(record)
        return snapshot

    async def restore(self, snapshot: MemorySnapshot, container: Container, mounts: Mounts) -> None:
        """In place of ``container.start``; ContainerStartError."""
        for path, image in snapshot.mounted.items():
            await mounts.mount_image(path, image)
        memory = await self.fs.mount_rootfs(f"{container.id}-memory", [snapshot.memory])
        try:
            await container.start(checkpoint=memory.path)
        except ContainerStartError as error:
            raise ContainerStartError(
                f"snapshot {snapshot.id} cannot be restored: {_gist(error)}",
                hint="it needs the same release of gVisor, a processor with the same features, and"
                " the files that it had open in volumes",
            ) from error
        finally:
            await self.fs.unmount_rootfs(memory)

    async def _save(self, sandbox: Sandbox, mounts: Mounts, end_us: int) -> MemorySnapshot:
        container = sandbox.running()
        async with container.paused():
            if await asyncio.to_thread(container.open_streams) - sandbox.own_streams:
                raise ConflictError(
                    f"a command of exec still runs in sandbox {sandbox.id}",
                    hint="wait for its end: only what the sandbox's own command runs is saved",
                )
            memory = await self._checkpoint(container)
            await self.attachments.commit_all(sandbox.id)  # A clone opens the same files again.
            files = await self._image(sandbox, mounts, None, end_us)
            mounted = {
                at: await self._image(sandbox, mounts, at, end_us) for at in mounts.kept.images
            }
        policy = asdict(sandbox.policy.kept.outbound) if sandbox.policy else {}
        return MemorySnapshot(
            id=new_id("sn"),
            sandbox_id=sandbox.id,
            host_id=self.host_id,
            hostname=container.spec.node_name,
            request=replace(sandbox.request, image_id=files, **policy),
            memory=memory,
            mounted=mounted,
            expires_at_us=end_us,
            owner=sandbox.allocation.held.owner,
        )

    async def _checkpoint(self, container: Container) -> ImageId:
        directory = Path(self.cas.scratch_name())
        try:
            await container.checkpoint(directory)
            tree = await asyncio.to_thread(ingest_directory, directory, self.cas, move=True)
            return await asyncio.to_thread(self.images.save, tree, ImageConfig())
        except ContainerStartError as error:
            raise ConflictError(
                f"the memory of sandbox {container.id} cannot be saved: {_gist(error)}",
                hint="the disk must have room for it, and no deleted file may be open",
            ) from error
        finally:
            await asyncio.to_thread(shutil.rmtree, directory, ignore_errors=True)

    async def _image(
        self, sandbox: Sandbox, mounts: Mounts, path: str | None, end_us: int
    ) -> ImageId:
        part = mounts.part_at(path or "/")
        row = await self.store.sandboxes.find(sandbox.id)
        if row is None:
            raise ConflictError(f"sandbox {sandbox.id} has ended")
        return await self.builder.snapshot(
            part.image,
            part.root,
            sandbox.spec if part.root is sandbox.allocation.root else None,
            owner=row.owner,
            history=f"snapshot of {sandbox.id}",
            directory=part.directory if path else None,
            expires_at_us=end_us,
        )

    def _end_us(self, ttl_s: float | None) -> int:
        return self.clock.wall_us() + int(ttl_s * 1e6) if ttl_s else NEVER_US


def _gist(error: ContainerStartError) -> str:
    return error.text.partition('": ')[2][:300] or error.text[:300]


async def expire_snapshots(store: Store, clock: Clock) -> None:
    """Delete the images of snapshots whose time is over, until cancelled. The leader runs this."""
    while True:
        now_us = retention_time_us(clock.wall_us())
        with contextlib.suppress(Error):  # No majority or no space: the next round goes on.
            while images := await store.images.expired(now_us, limit=EXPIRED_PER_SEARCH):
                # One command for each, because it looks for the image in all apps and kept jobs.
                for image in images:
                    await store.propose(ExpireImages(at_us=now_us, images=(image,)))
        await asyncio.sleep(EXPIRE_EVERY_S)
