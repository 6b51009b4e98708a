"""What the loop in ``pending.py`` needs of a directory with unsaved files."""

from __future__ import annotations

import asyncio
import contextlib
from abc import ABC, abstractmethod
from dataclasses import replace
from pathlib import Path

import msgspec

from hostd.errors import BlobError, Error, NotFoundError
from hostd.fs import FileSystem, RootFS
from hostd.fs.durable import storage_errors
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.garbage import Needed
from hostd.fs.saving.layer_record import LayerRecord
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model.saves import SaveSubject
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.saving.set_aside import keep_unsaved

log = get_logger(__name__)


class Source(ABC):
    """A directory that no work writes any more. Its methods run on the event loop."""

    subject: SaveSubject

    @abstractmethod
    async def save(self) -> None:
        """Read the files, bring them to their owners, and name them in the state.

        This may be repeated at any point. It also returns if nobody wants the files any more.

        Raises:
            Error, OSError: some of them are not saved. InvalidError means that they never will be.
        """

    async def release(self) -> None:  # noqa: B027 - a plain directory stays where it is
        """Delete what was only kept for the save."""

    def needed(self) -> Needed:
        """Return the content without which the files cannot be saved."""
        return Needed()


class LayerOrigin(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a layer's record. Each kind of source adds its fields in a subclass."""

    subject: SaveSubject
    images: tuple[ImageId, ...]
    """The images below the layer, top first."""
    patched: tuple[ImageId, ...] = ()
    """The saved images of which some of ``images`` are this host's plain copies."""


async def record_layer(root: RootFS, origin: LayerOrigin) -> None:
    """Protect a writable layer until its files are saved. Raises StorageFullError or OSError.

    The record is synced while the container starts, so that no start waits for a busy disk.
    """
    record = LayerRecord(root.upper)
    with storage_errors():
        await finish_in_thread(lambda: record.write(msgspec.msgpack.encode(origin)))

    def sync() -> None:
        try:
            record.sync()
        except OSError as error:
            log.warning("a layer may not outlast a power cut", layer=root.name, why=str(error))

    asyncio.get_running_loop().run_in_executor(None, sync)


class LayerSource(Source):
    """The writable layer of a container that has ended."""

    def __init__(self, fs: FileSystem, root: RootFS, origin: LayerOrigin) -> None:
        self.subject = origin.subject
        self.root = root
        self.record = LayerRecord(root.upper)
        self._fs = fs
        self._images = origin.images
        self._patched = origin.patched

    @property
    def is_recovered(self) -> bool:
        """Whether the host went down before the container's end was dealt with."""
        return not self.root.is_mounted and not self.record.has_failed_save()

    def needed(self) -> Needed:
        """Return the images below the layer."""
        return Needed(cached_images=frozenset((*self._images, *self._patched)))

    async def readable_root(self) -> RootFS:
        """Return the root once this host has the indexes of the images below it."""
        if self.root.is_mounted:
            return self.root
        for image in self._patched:
            await self._fs.remake_plain_image(image, self._images)
        images = []
        for image in self._images:
            # A template's layer has not outlasted the reboot. An image that a saved file really
            # needs fails the reading.
            with contextlib.suppress(NotFoundError, BlobError, HolderAwayError):
                await self._fs.have_index(image)
                images.append(image)
        return replace(self.root, images=images)

    async def fetch_lost_indexes(self) -> None:
        """Fetch the indexes of the mounted images again, if this host's store has lost them.

        The repair does not bring back an image that only a running container needs.
        """
        for image in self.root.images if self.root.is_mounted else ():
            with contextlib.suppress(Error, OSError):  # A save that needs the image reports it.
                await self._fs.have_index(image)

    async def release(self) -> None:
        """Delete the layer."""
        await finish_in_thread(self.record.remove)
        await self._fs.unmount_rootfs(self.root)

    async def set_aside(self, data_dir: Path) -> Path:
        """Give the layer up, and return where an admin finds its files. Raises OSError."""
        await self._fs.unmount_rootfs(self.root, keep_upper=True)
        place = await asyncio.to_thread(keep_unsaved, self.root.upper, data_dir)
        await self.release()
        return place
