"""Decides which cached build steps and which images may be deleted. Pure.

The table ``layers`` maps keys to images. Besides the keys of steps it has these:

    parent of IMAGE     the image that a step began with; only what a step has made has one
    used-IMAGE-OWNER    when that user last built or ran the image, to the day
    kept-IMAGE          the image is a snapshot or was imported, whatever else made it too
    expiry-begins       since when uses are recorded

An image may go if it is only a cached step, or if a step has made it and it has no name. It stays
while anything refers to it, and so do the steps that lead to an image that stays.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from blake3 import blake3

from hostd.ids import ImageId

BEGINS_KEY: Final = "expiry-begins"
NO_IMAGE: Final = ImageId("im-" + "0" * 26)
"""The image of the row ``BEGINS_KEY``."""
_USED: Final = "used-"


def parent_key(image: ImageId) -> str:
    """Return the key that leads to the image from which this one was made."""
    return blake3(f"hostd parent of {image}".encode()).hexdigest()


def use_key(image: ImageId, owner: str) -> str:
    """Return the key whose time is a user's last use of the image."""
    return f"{_USED}{image}-{owner}"


def kept_key(image: ImageId) -> str:
    """Return the key that exempts the image from expiry."""
    return f"kept-{image}"


class BuildCache:
    """The rows of ``layers`` at one moment, as a forest of images."""

    def __init__(self, rows: Iterable[tuple[str, ImageId, int]]) -> None:
        """Each row has a key, an image and a time."""
        self._images: dict[str, ImageId] = {}
        self._used_us: dict[ImageId, int] = {}
        self._owners: dict[ImageId, str] = {}
        for key, image, at_us in sorted(rows, key=lambda row: row[2]):
            self._images[key], self._used_us[image] = image, at_us
            if key.startswith(_USED) and (owner := key.removeprefix(use_key(image, ""))):
                self._owners[image] = owner
        self.begins_us = self._used_us.pop(NO_IMAGE, None)
        """Since when uses are recorded; None: they are not yet."""

    @property
    def images(self) -> Collection[ImageId]:
        """All images that the cache knows."""
        return self._used_us.keys()

    def image_of(self, key: str) -> ImageId | None:
        """Return the image that a key leads to."""
        return self._images.get(key)

    def owners(self) -> Mapping[ImageId, str]:
        """Return who has used each image last; a step belongs to an image that it leads to."""
        found: dict[ImageId, str] = {}
        for image, owner in self._owners.items():
            found |= dict.fromkeys(self.with_ancestors([image]), owner)
        return found | self._owners

    def with_ancestors(self, images: Iterable[ImageId]) -> set[ImageId]:
        """Return these images and all that they were made from."""
        found: set[ImageId] = set()
        for start in images:
            image: ImageId | None = start
            while image is not None and image not in found:
                found.add(image)
                image = self._images.get(parent_key(image))
        return found

    def is_built(self, image: ImageId) -> bool:
        """Return whether a step has made the image, and nothing else has."""
        return parent_key(image) in self._images and kept_key(image) not in self._images

    def unused(
        self, *, recorded: Collection[ImageId], needed: Collection[ImageId], before_us: int
    ) -> set[ImageId]:
        """Return the images that may be deleted.

        Args:
            recorded: those that ``hostctl image list`` shows.
            needed: those that have a name, or that anything refers to.
            before_us: an image stays if it was used at this time or later.
        """
        staying = {*needed, *(each for each in recorded if not self.is_built(each))}
        staying |= {image for image, used_us in self._used_us.items() if used_us >= before_us}
        return self._used_us.keys() - self.with_ancestors(staying)
