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


class Space(NamedTuple):
    """In whole blocks; each blob counts once."""

    kept_bytes: int
    garbage_bytes: int


def measure(images: ImageStore, volumes: Collection[str], kept: Collection[ImageId]) -> Space:
    """Of the volumes with these ids and versions; the garbage is this host's. Blocking."""
    counted: set[Digest] = set()
    census = Census(images, counted.__contains__)

    def count(image: ImageId, *, only_here: bool) -> int:
        blobs = census.lacking(image)
        counted.update(blobs)
        sizes = [size for name, size in blobs.items() if not only_here or images.cas.has(name)]
        sizes.append(len(images.text(image)))
        return sum(-(-size // BLOCK_BYTES) for size in sizes) * BLOCK_BYTES

    kept_bytes, garbage_bytes = sum(count(image, only_here=False) for image in kept), 0
    for image in images.list():
        with suppress(NotFoundError, BlobError):  # It is being collected.
            if image not in kept and images.manifest(image).volume in volumes:
                garbage_bytes += count(image, only_here=True)
    return Space(kept_bytes, garbage_bytes)
