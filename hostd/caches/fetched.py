"""Finds files of the hub in the volumes that ``hostctl fetch`` fills.

Anybody may have such a volume. So a file is taken from there only if it has the checksum that the
hub has just named to the asker's token, which makes it as good as a download by that asker.
"""

from __future__ import annotations

import asyncio
import os
from dataclasses import dataclass
from typing import Final

from hostd.caches.download import PIECE_BYTES, Checksum
from hostd.caches.hub import HubFile
from hostd.errors import Error
from hostd.fs import Fetcher, ImageStore
from hostd.fs.arrival import have_index
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId
from hostd.log import get_logger
from hostd.store import Store

log = get_logger(__name__)

VOLUME: Final = "model-cache"


@dataclass(frozen=True, slots=True)
class FetchedModels:
    """Everybody's volumes named ``model-cache`` or ``model-cache-USER``."""

    store: Store
    images: ImageStore
    fetcher: Fetcher

    async def find(self, file: HubFile) -> Digest | None:
        """Return the checked blob of a file, which is on this host then; None if there is none."""
        if not Checksum(file).is_known:
            return None
        try:
            for volume in await self.store.objects.all("volume"):
                is_cache = f"{volume.name}-".startswith(f"{VOLUME}-")
                if is_cache and (digest := await self._find_in(volume.id, file)):
                    return digest
        except (Error, OSError) as error:
            log.info("the volume of models cannot be read", file=file.name, why=str(error))
        return None

    async def _find_in(self, volume_id: str, file: HubFile) -> Digest | None:
        if (version := await self.store.volumes.latest(volume_id)) is None:
            return None
        await have_index(self.images, self.fetcher, version.image_id)
        if (digest := await asyncio.to_thread(self._look_up, version.image_id, file)) is None:
            return None
        await self.fetcher.fetch(digest)
        return digest if await asyncio.to_thread(self._has_checksum, digest, file) else None

    def _look_up(self, image: ImageId, file: HubFile) -> Digest | None:
        tree = view_of(self.images, image).tree
        for path in (f"blobs/{file.etag}", f"snapshots/{file.commit}/{file.name}"):
            node = tree.lookup(os.fsencode(f"/{file.folder}/{path}"))
            if node is not None and node.size == file.size_bytes and not node.pieces:
                return node.digest
        return None

    def _has_checksum(self, digest: Digest, file: HubFile) -> bool:
        checksum = Checksum(file)
        with open(self.images.cas.open(digest), "rb", buffering=0) as blob:
            while piece := blob.read(PIECE_BYTES):
                checksum.update(piece)
        return checksum.matches()
