"""Having an image on this host: its manifest and its index; blobs follow when they are read."""

from __future__ import annotations

import asyncio
import functools
import struct

from hostd.errors import BlobCorruptError, InvalidError, NotFoundError
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.fs.tree import Node, directory
from hostd.fs.versions.patches import Patches, composed, pieced
from hostd.fs.versions.patching import check_patch
from hostd.ids import Digest, ImageId


async def have_index(
    images: ImageStore, fetcher: Fetcher, image: ImageId, *, is_suspect: bool = False
) -> None:
    """Make sure that an image's manifest, index and patches are here and whole; else fetch them.

    The form of an index is validated where it enters the lab: its image then ``is_suspect``. A host
    that fetches it later validates it again only if the state has no record of the image.

    Raises:
        NotFoundError, BlobMissingError: nobody has it.
        BlobCorruptError: what others have is not the image, or not in our form.
        HolderAwayError: a holder that may have it has not answered.
    """
    await _have_index(images, fetcher, image, image, is_suspect=is_suspect)


async def _have_index(
    images: ImageStore, fetcher: Fetcher, image: ImageId, wanted: ImageId, *, is_suspect: bool
) -> None:
    """``wanted`` is the image itself, or one that consists of it and some patches."""
    try:
        manifest = await asyncio.to_thread(images.manifest, image)
    except NotFoundError, BlobCorruptError:  # A power cut can tear a fetched manifest.
        if not fetcher.sources:
            raise
        text = await fetcher.fetch_manifest(image)
        manifest = await asyncio.to_thread(images.adopt, image, text)
    if manifest.patches:
        await _have_patches(images, fetcher, image, manifest.patches, is_suspect=is_suspect)
        return
    index = Digest(manifest.index)
    # An index holds the small files themselves, and downloads do not hash those one by one.
    if not await asyncio.to_thread(images.cas.unproved, [index]) and not is_suspect:
        return
    await fetcher.fetch(index)
    # The lab records only images that it has written or validated, and the id fixes every byte.
    if not is_suspect and images.is_recorded is not None and await images.is_recorded(wanted):
        return
    # The kernel parses it: nothing but what our own writer makes may come from elsewhere.
    await asyncio.to_thread(images.check_index, image)


async def _have_patches(
    images: ImageStore, fetcher: Fetcher, image: ImageId, patches: Patches, *, is_suspect: bool
) -> None:
    absent = await asyncio.to_thread(
        lambda: images.cas.unproved(images.manifest(image).own_blobs()[1:], is_wanted=True)
    )
    await asyncio.gather(*map(fetcher.fetch, absent))
    base = await asyncio.to_thread(images.base_of, image)
    is_base_suspect = is_suspect and base not in images.checked
    await _have_index(images, fetcher, base, image, is_suspect=is_base_suspect)
    if is_suspect:
        images.checked.add(base)
        await asyncio.to_thread(_check_patches, images, image, patches)


def _check_patches(images: ImageStore, image: ImageId, patches: Patches) -> None:
    for patch in patches.parts:
        if patch.digest not in images.checked:
            try:
                check_patch(images.patches.layer(patch))
            except (InvalidError, RecursionError, struct.error) as error:
                raise BlobCorruptError(f"image {image} has a patch that is none: {error}") from None
            if patch.digest is not None:
                images.checked.add(patch.digest)


async def have_pieces(
    images: ImageStore, fetcher: Fetcher, image: ImageId, change: Node | None = None
) -> None:
    """Have the pieces of the files that the image has, after a change if one is given."""

    def absent() -> list[Digest]:
        patch = functools.reduce(composed, images.patches_of(image), directory())
        patch = patch if change is None else composed(patch, change)
        pieces = (each.digest for each in pieced(patch) if each.digest)
        return images.cas.unproved(pieces, is_wanted=True)

    for name in await asyncio.to_thread(absent):
        await fetcher.fetch(name)
