"""Copies built images to other hosts, and finds out whether one is lost."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from hostd.build.replication import Availability
from hostd.errors import BlobError, NotFoundError
from hostd.fs import FileSystem, ImageStore
from hostd.fs.fetching.away import HolderAwayError
from hostd.fs.reclaim.image_parts import difference
from hostd.ids import ImageId
from hostd.peer.storage.copies import Copies
from hostd.peer.storage.holders import Holders
from hostd.scheduler.ledger import Ledger


@dataclass(frozen=True)
class ImageCopies:
    """The builder's ``LabImages``."""

    images: ImageStore
    fs: FileSystem
    copies: Copies
    holders: Holders
    ledger: Ledger

    async def replicate(self, image: ImageId) -> bool:
        """Copy an image to other hosts, and return whether it has got all its copies."""
        return not await self.copies.secure(images=[image])

    async def availability(self, image: ImageId) -> Availability:
        """Search the lab for an image's content, without fetching its files."""
        try:
            await self.fs.have_index(image)
            blobs = (await asyncio.to_thread(difference, self.images, image, None)).added
        except HolderAwayError:
            return Availability.AWAY
        except BlobError, NotFoundError:
            return Availability.LOST
        found = await self.holders.find(blobs)
        if found.names >= blobs.keys():
            return Availability.WHOLE
        return Availability.LOST if found.is_certain else Availability.AWAY

    def set_copying(self, image: ImageId, *, is_copying: bool) -> None:
        """Let the scheduler prefer this host for an image that only this host has."""
        host_id = self.holders.host_id
        if not is_copying:
            self.ledger.new_images.pop(image, None)
        elif host_id in self.ledger.accounts:
            self.ledger.new_images[image] = host_id, self.images.manifest(image).size_bytes
            self.ledger.note_images(host_id, [image])
