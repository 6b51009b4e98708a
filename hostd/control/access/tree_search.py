"""Finds out which of some blobs are files of some images, without reading any file's content."""

from __future__ import annotations

import asyncio
import secrets
import stat
from array import array
from bisect import bisect_left
from collections import OrderedDict
from collections.abc import Collection, Mapping

from hostd.errors import Error
from hostd.fs import Fetcher, ImageStore
from hostd.fs.arrival import have_index
from hostd.fs.versions.compare import changed_between, content_digest
from hostd.ids import ImageId
from hostd.log import get_logger

log = get_logger(__name__)

CACHED_FILES_MAX = 4_000_000
"""The fingerprints of so many files take 32 MB."""
CACHED_IMAGES_MAX = 5_000
FETCH_TIMEOUT_S = 5.0


class TreeSearch:
    """Keeps a sorted fingerprint of each file of the images that were searched last."""

    def __init__(self, images: ImageStore, fetcher: Fetcher) -> None:
        self._images = images
        self._fetcher = fetcher
        self._salt = secrets.token_hex(16)
        """Is secret, so that nobody can make a file with the fingerprint of another."""
        self._cache: OrderedDict[ImageId, array[int]] = OrderedDict()
        self._reading = asyncio.Lock()
        """A large tree takes much memory while it is read."""

    async def find(
        self, blobs: Collection[str], images: Mapping[ImageId, int], entries_max: int
    ) -> set[str]:
        """Return the blobs that the images have. Those that cannot be read are passed over.

        Args:
            images: each with about the number of its entries, the most promising first.
            entries_max: how many entries may be read of images that are not cached.
        """
        left = {self._fingerprint(blob): blob for blob in blobs}
        for image, entries in images.items():
            if not left:
                break
            if image not in self._cache:
                if entries > entries_max:
                    continue
                entries_max -= entries
            for each in _common(await self._fingerprints(image), left):
                del left[each]
            await asyncio.sleep(0)
        return set(blobs).difference(left.values())

    async def _fingerprints(self, image: ImageId) -> array[int]:
        if image not in self._cache:
            try:
                async with asyncio.timeout(FETCH_TIMEOUT_S):
                    await have_index(self._images, self._fetcher, image)
                async with self._reading:
                    if image not in self._cache:
                        self._keep(image, await asyncio.to_thread(self._read, image))
            except (Error, OSError) as error:
                log.info("an image is not searched for content", image=image, why=str(error))
                return array("q")
        self._cache.move_to_end(image)
        return self._cache[image]

    def _keep(self, image: ImageId, files: array[int]) -> None:
        total = len(files) + sum(map(len, self._cache.values()))
        while self._cache and (total > CACHED_FILES_MAX or len(self._cache) >= CACHED_IMAGES_MAX):
            total -= len(self._cache.popitem(last=False)[1])
        self._cache[image] = files

    def _read(self, image: ImageId) -> array[int]:
        nodes = (each.new for each in changed_between(self._images, None, image))
        files = (node for node in nodes if node is not None and stat.S_ISREG(node.mode))
        return array("q", sorted(self._fingerprint(content_digest(node)) for node in files))

    def _fingerprint(self, blob: str) -> int:
        return hash(self._salt + blob)


def _common(files: array[int], wanted: Collection[int]) -> set[int]:
    if len(files) < 10 * len(wanted):
        return {each for each in files if each in wanted}
    return {each for each in wanted if files[bisect_left(files, each) % len(files)] == each}
