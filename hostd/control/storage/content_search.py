"""Finds out whether blobs and images exist anywhere in the cluster, without fetching blobs."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from hostd.config import Config
from hostd.errors import Error
from hostd.fs import CAS, Fetcher, ImageStore
from hostd.fs.arrival import have_index
from hostd.fs.census import Census
from hostd.fs.sources import BATCH_BLOBS_MAX
from hostd.ids import Digest, ImageId, hex_of
from hostd.peer import Cluster
from hostd.peer.exchange import HAVE, Holdings, Names, PeerSource


class ContentSearch:
    """Asks this host, then the others, then the bucket; for each blob once."""

    def __init__(
        self, config: Config, cluster: Cluster, cas: CAS, images: ImageStore, fetcher: Fetcher
    ) -> None:
        self._config = config
        self._cluster = cluster
        self._cas = cas
        self._images = images
        self._fetcher = fetcher
        self._found: set[Digest] = set()
        self._census = Census(images, self._found.__contains__)

    async def is_whole(self, image: ImageId) -> bool:
        """Return whether an image's index and all of its blobs can be found."""
        images = self._images
        try:
            await have_index(images, self._fetcher, image)
            blobs = await asyncio.to_thread(lambda: set(images.blobs(image, self._census)))
        except Error:
            return False
        return not await self.absent(blobs)

    async def absent(self, blobs: Iterable[Digest]) -> set[Digest]:
        """Return those of the blobs that are in no place that answers."""
        wanted = set(blobs) - self._found
        rest = await asyncio.to_thread(lambda: {d for d in wanted if not self._cas.has(d)})
        if (peers := self._cluster.peers) is not None:
            for host_id in peers.lab:
                asked = list(rest)
                with suppress(Error):
                    for start in range(0, len(asked), BATCH_BLOBS_MAX):
                        names = Names(asked[start : start + BATCH_BLOBS_MAX])
                        rest -= set((await peers.request(host_id, HAVE, names, Holdings)).digests)
        for source in self._fetcher.sources:
            if rest and not isinstance(source, PeerSource):
                with suppress(Error, OSError):
                    rest -= await source.keeps(rest)
        if directory := self._config.fs.source_dir:
            rest = await asyncio.to_thread(_not_in, directory, rest)
        self._found |= wanted - rest
        return rest


def _not_in(directory: str, blobs: set[Digest]) -> set[Digest]:
    return {d for d in blobs if not Path(directory, hex_of(d)[:2], hex_of(d)[2:]).exists()}
