"""What volumes take on a disk: their versions, and what waits for the garbage collection."""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import Final, NamedTuple

from hostd.errors import BlobError, NotFoundError
from hostd.fs.image import ImageStore
from hostd.fs.versions.census import Census
from hostd.ids import Digest, ImageId

BLOCK_BYTES: Final = 4096
SPARSE_BYTES_MIN: Final = 1 << 20
"""The holes of a smaller blob are not worth a system call."""


class Space(NamedTuple):
    """In whole blocks; each blob counts once."""

    kept_bytes: int
    garbage_bytes: int


class SpaceCounter:
    """Adds up images, and counts each blob for the first that needs it. Its methods block."""

    def __init__(self, images: ImageStore) -> None:
        self._images = images
        self._counted: set[Digest] = set()
        self._census = Census(images, self._counted.__contains__)

    def add(self, image: ImageId, *, only_here: bool = False, only_patches: bool = False) -> int:
        """Return the bytes, in whole blocks, that an image needs beyond the earlier ones."""
        blobs, has = self._census.lacking(image, only_patches=only_patches), self._images.cas.has
        self._counted.update(blobs)
        sizes = [self._stored(name, n) for name, n in blobs.items() if not only_here or has(name)]
        sizes.append(len(self._images.text(image)))
        return sum(-(-size // BLOCK_BYTES) for size in sizes) * BLOCK_BYTES

    def _stored(self, name: Digest, size: int) -> int:
        """Return a blob's size without its holes, as far as this host's copy tells."""
        if size >= SPARSE_BYTES_MIN:
            with suppress(OSError):
                return min(size, self._images.cas.path(name).stat().st_blocks * 512)
        return size


def measure(images: ImageStore, volumes: Collection[str], kept: Collection[ImageId]) -> Space:
    """Of the volumes with these ids and versions; the garbage is this host's. Blocking."""
    counter = SpaceCounter(images)
    kept_bytes, garbage_bytes = sum(map(counter.add, kept)), 0
    for image in images.list():
        with suppress(NotFoundError, BlobError):  # It is being collected.
            if image not in kept and images.manifest(image).volume in volumes:
                garbage_bytes += counter.add(image, only_here=True)
    return Space(kept_bytes, garbage_bytes)
