"""Copies of images that only this host knows: plain ones of patched images, which the kernel can
mount, and those in which all files belong to a Unix account (``ownership.py``).

A copy is made when it is first needed. It goes when another of the same volume is made and no root
uses it; the last one goes as garbage.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Final
from weakref import WeakValueDictionary

from hostd.fs.arrival import have_pieces
from hostd.fs.erofs_format import LABEL_BYTES_MAX
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.fs.ownership import Owner
from hostd.fs.versions.private_copies import save_owned_copy, save_plain_copy, save_rewritten_copy
from hostd.ids import Digest, ImageId

LABEL, OWNED_LABEL = b"copy", b"user"
"""In its index, which is then no other image's and can be deleted at once."""
VOLUMES_MAX: Final = 1_000


class Flats:
    """On the daemon's loop."""

    def __init__(
        self,
        images: ImageStore,
        fetcher: Fetcher,
        *,
        in_use: Callable[[], Collection[ImageId]],
        forget: Callable[[ImageId], Awaitable[None]],
        deleted: Callable[[], None],
    ) -> None:
        """``forget`` is called before a copy is deleted, ``deleted`` afterwards."""
        self._images = images
        self._fetcher = fetcher
        self._in_use = in_use
        self._forget = forget
        self._deleted = deleted
        self._made: dict[str, dict[ImageId, ImageId]] = {}
        """The copies of each volume's versions."""
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def of(self, image: ImageId, owner: Owner | None = None) -> ImageId:
        """A plain image with the same files; the index of ``image`` must be here.

        That of a volume must be mounted before the caller awaits anything else. With an ``owner``,
        the image must be plain or extended, and all files of the copy are that owner's.
        """
        manifest = await asyncio.to_thread(self._images.manifest, image)
        if not manifest.needs_plain_copy and owner is None:
            return image
        key = f"{manifest.volume or image} {owner}"
        async with self._locks.setdefault(key, asyncio.Lock()):
            made = self._made[key] = self._made.pop(key, {})
            if len(self._made) > VOLUMES_MAX:
                del self._made[next(iter(self._made))]
            if image not in made or not await asyncio.to_thread(self._is_here, made[image]):
                if owner is None:
                    await have_pieces(self._images, self._fetcher, image)
                made[image] = await asyncio.to_thread(self._make, image, owner)
            for version, copy in list(made.items()):
                if copy != made[image] and copy not in self._in_use():
                    del made[version]
                    await self._forget(copy)
                    await asyncio.to_thread(self._delete, copy)
                    self._deleted()
            return made[image]

    def original_of(self, image: ImageId) -> ImageId:
        """Return the image from which this daemon has made a copy, or else the same image."""
        originals = {copy: each for made in self._made.values() for each, copy in made.items()}
        plain = originals.get(image, image)  # An owned copy may be that of a plain copy.
        return originals.get(plain, plain)

    async def remake(self, image: ImageId, wanted: Collection[ImageId]) -> None:
        """Make a patched image's plain copy again, whose id is among ``wanted``."""
        copy = await self.of(image)
        if copy != image and copy not in wanted:  # The wanted copy was written in full.
            label = self._label(LABEL, image)
            await asyncio.to_thread(save_rewritten_copy, self._images, image, label)

    def _make(self, image: ImageId, owner: Owner | None) -> ImageId:
        if owner is not None:
            return save_owned_copy(self._images, image, owner, self._label(OWNED_LABEL, image))
        return save_plain_copy(self._images, image, self._label(LABEL, image))

    def _label(self, kind: bytes, image: ImageId) -> bytes:
        volume = self._images.manifest(image).volume or ""
        return kind + volume.encode()[len(kind) - LABEL_BYTES_MAX :]

    def _is_here(self, copy: ImageId) -> bool:
        self._images.note_use(copy)
        is_there = self._images.saved_at_ns(copy) > 0
        return is_there and self._images.cas.has(Digest(self._images.manifest(copy).index))

    def _delete(self, copy: ImageId) -> None:
        if self._images.saved_at_ns(copy):
            index = Digest(self._images.manifest(copy).index)
            self._images.delete(copy)
            self._images.cas.delete(index)
