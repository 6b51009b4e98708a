"""New versions of volumes: a change of the newest one, stored and then told to the state."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from hostd.clock import Clock
from hostd.errors import ConflictError, Error
from hostd.fs import Node, Tree
from hostd.fs.patching import Change, change_of, save_patched, save_plain, view_of
from hostd.fs.volume_space import Space, measure
from hostd.fs.volumes import empty_volume
from hostd.ids import ImageId
from hostd.model import ImageConfig
from hostd.store import CommitVolume, Store, VersionRow
from hostd.store.objects import missing

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore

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
        if not await self.exists(volume_id):
            raise missing("volume", volume_id)
        return 0, await asyncio.to_thread(self._images.save, empty_volume(), ImageConfig())

    async def exists(self, volume_id: str) -> bool:
        """Whether there is such a volume."""
        known = await self._store.objects.find(volume_id)
        return known is not None and known.kind == "volume"

    async def tree(self, image: ImageId) -> Tree:
        """The files of a version, which may have been written on another host; read on demand."""
        await self._have(image)
        return (await asyncio.to_thread(view_of, self._images, image)).tree

    def node_at(self, image: ImageId, path: bytes) -> Node | None:
        """What a version has at a path, if this host can tell; blocking."""
        try:
            return view_of(self._images, image).tree.lookup(path)
        except Error:
            return None

    async def space(self, volumes: Collection[str], kept: Collection[ImageId]) -> Space:
        """What these volumes take, whose versions those are."""
        for image in kept:
            await self._have(image)
        return await asyncio.to_thread(measure, self._images, volumes, kept)

    async def _have(self, image: ImageId) -> None:
        if self._fs is not None:
            await self._fs.have_index(image)

    async def change(
        self,
        volume_id: str,
        edit: Callable[[Tree], Node],
        *,
        writer: str = "",
        is_draft: bool = False,
        request_id: str = "",
    ) -> Committed:
        """Append the newest version with a change; durable when this returns.

        Args:
            volume_id: of the volume.
            edit: gives the change as a layer; called again, in a thread, when another was faster.
            writer: the container that commits, or nothing.
            is_draft: the same writer's next commit takes the place of this one.
            request_id: of a request that may be repeated; see ``Store.propose_once``.

        Raises:
            NotFoundError: there is no such volume; or what ``edit`` raises.
        """
        make = partial(self._changed, volume_id, edit)
        return await self._commit(volume_id, make, writer, request_id, is_draft=is_draft)

    async def _changed(
        self, volume_id: str, edit: Callable[[Tree], Node], image: ImageId
    ) -> ImageId:
        images = self._images
        may_patch = self._store.all_hosts_know(3)

        def patch() -> ImageId | Change:
            view = view_of(images, image)
            change = change_of(view, edit(view.tree))
            if change.patch is None:
                return image
            return (may_patch and save_patched(images, image, change, volume_id)) or change

        def rewrite(change: Change) -> ImageId:
            new = save_plain(images, image, change, ImageConfig(), sync=True, volume=volume_id)
            images.free_if_large(image)
            return new

        await self._have(image)
        done = await asyncio.to_thread(patch)
        if not isinstance(done, Change):
            return done
        if self._fs is not None:
            await self._fs.have_pieces(image)
        return await asyncio.to_thread(rewrite, done)

    async def _commit(
        self,
        volume_id: str,
        make: Callable[[ImageId], Awaitable[ImageId]],
        writer: str,
        request_id: str,
        *,
        is_draft: bool,
    ) -> Committed:
        for _ in range(TRIES):
            base, image = await self.newest(volume_id)
            changed = await make(image)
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

        async def earlier(_: ImageId) -> ImageId:
            await self._have(row.image_id)
            return row.image_id

        return await self._commit(volume_id, earlier, "", request_id, is_draft=False)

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
