"""New versions of volumes: a change of the newest tree, stored and then told to the state."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

from hostd.clock import Clock
from hostd.errors import BlobMissingError, ConflictError, NotFoundError
from hostd.fs import Tree
from hostd.fs.volumes import empty_volume
from hostd.ids import Digest, ImageId
from hostd.model import ImageConfig
from hostd.store import CommitVolume, Store, VersionRow
from hostd.store.objects import missing

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore

T = TypeVar("T")

TRIES = 50
"""Of a commit that others overtake. Each try means that another one succeeded."""


@dataclass(frozen=True, slots=True)
class Committed:
    """What became of a change."""

    version: int
    image: ImageId
    base: int
    """The version it was put over."""


class VolumeWriter:
    """Appends versions; on the daemon's loop."""

    def __init__(
        self,
        *,
        store: Store,
        images: ImageStore,
        fs: FileSystem | None,
        clock: Clock,
        secure: Callable[[ImageId], Awaitable[None]] | None = None,
    ) -> None:
        """``secure`` waits until enough hosts have the content of an image."""
        self._store = store
        self._images = images
        self._fs = fs
        self._clock = clock
        self._secure = secure

    async def newest(self, volume_id: str) -> tuple[int, ImageId]:
        """Number and image of the newest version; 0 and an empty image when nothing was written.

        Raises:
            NotFoundError: there is no such volume.
        """
        row = await self._store.volumes.latest(volume_id)
        if row is not None:
            return row.version, row.image_id
        known = await self._store.objects.find(volume_id)
        if known is None or known.kind != "volume":
            raise missing("volume", volume_id)
        return 0, await asyncio.to_thread(self._images.save, empty_volume(), ImageConfig())

    async def tree(self, image: ImageId) -> Tree:
        """The files of a version, which may have been written on another host."""
        return await self._read(self._images.tree, image)

    async def blob_sizes(self, image: ImageId) -> dict[Digest, int]:
        """All that a version takes in the content store: its index holds the small files."""
        sizes = await self._read(self._images.blob_sizes, image)
        manifest = self._images.manifest(image)
        return {**sizes, Digest(manifest.index): manifest.index_bytes}

    async def _read(self, read: Callable[[ImageId], T], image: ImageId) -> T:
        try:
            return await asyncio.to_thread(read, image)
        except (NotFoundError, BlobMissingError):
            if self._fs is None:
                raise
            await self._fs.prepare_image(image)
            return await asyncio.to_thread(read, image)

    async def change(
        self,
        volume_id: str,
        edit: Callable[[Tree], Tree],
        *,
        writer: str = "",
        is_draft: bool = False,
        request_id: str = "",
    ) -> Committed:
        """Append the newest version with a change; durable when this returns.

        Args:
            volume_id: of the volume.
            edit: makes the change; called again, in a thread, when another commit was faster.
            writer: the container that commits, or nothing.
            is_draft: the same writer's next commit takes the place of this one.
            request_id: of a request that may be repeated; see ``Store.propose_once``.

        Raises:
            NotFoundError: there is no such volume; or what ``edit`` raises.
        """
        for _ in range(TRIES):
            base, image = await self.newest(volume_id)
            before = await self.tree(image)
            changed = await asyncio.to_thread(
                lambda tree: self._images.save(edit(tree), ImageConfig()), before
            )
            if changed == image:
                return Committed(base, image, base)
            try:
                return await self._append(
                    volume_id, base, changed, writer, request_id, is_draft=is_draft
                )
            except ConflictError:
                continue
        raise ConflictError(f"volume {volume_id} is changed by others all the time")

    async def restore(self, volume_id: str, row: VersionRow, *, request_id: str = "") -> Committed:
        """Make an earlier version the newest again."""
        tree = await self.tree(row.image_id)
        return await self.change(volume_id, lambda _: tree, request_id=request_id)

    async def _append(
        self,
        volume_id: str,
        base: int,
        image: ImageId,
        writer: str,
        request_id: str,
        *,
        is_draft: bool,
    ) -> Committed:
        if self._secure is not None:
            await self._secure(image)
        manifest = self._images.manifest(image)
        command = CommitVolume(
            at_us=self._clock.wall_us(),
            volume_id=volume_id,
            version=base + 1,
            image_id=image,
            entries=manifest.entries,
            size_bytes=manifest.size_bytes,
            writer=writer,
            is_draft=is_draft,
        )
        await self._store.propose_once(command, request_id)
        return Committed(base + 1, image, base)
