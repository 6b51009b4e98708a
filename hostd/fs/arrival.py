"""Having an image on this host: its manifest and its index; blobs follow when they are read."""

from __future__ import annotations

import asyncio

from hostd.errors import NotFoundError
from hostd.fs.fetch import Fetcher
from hostd.fs.image import ImageStore
from hostd.ids import Digest, ImageId


async def have_index(
    images: ImageStore, fetcher: Fetcher, image: ImageId, *, is_suspect: bool = False
) -> None:
    """Make sure that an image's manifest and index are here and whole; from a source if need be.

    The form of an index is checked when it is fetched; if it ``is_suspect``, also when it is here.

    Raises:
        NotFoundError, BlobMissingError: nobody has it.
        BlobCorruptError: what others have is not the image, or not in our form.
        TimeoutError: nobody answered in time.
    """
    try:
        manifest = await asyncio.to_thread(images.manifest, image)
    except NotFoundError:
        if not fetcher.sources:
            raise
        text = await fetcher.fetch_manifest(image)
        manifest = await asyncio.to_thread(images.adopt, image, text)
    index = Digest(manifest.index)
    if await asyncio.to_thread(images.cas.is_whole, index) and not is_suspect:
        return
    await fetcher.fetch(index)
    # The kernel parses it: nothing but what our own writer makes may come from elsewhere.
    reader = await asyncio.to_thread(images.open_index, image)
    await asyncio.to_thread(reader.validate)
