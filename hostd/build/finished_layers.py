"""Keeps the layers that an unfinished pull has unpacked, so that the next pull skips them.

Layers finish in any order, so each is stored by itself, as an image in the build cache.
"""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final

from blake3 import blake3

from hostd.build.archives.assembler import Assembler
from hostd.build.layers import Layers
from hostd.build.oci import Descriptor
from hostd.build.reference import Reference
from hostd.errors import Error
from hostd.fs import CAS
from hostd.fs.unpacked.assembly import LayerFile
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig

log = get_logger(__name__)

SAVED_AT_ONCE_BYTES: Final = 128 << 20
"""A layer of this compressed size is saved when it arrives, in case the daemon is killed."""


class FinishedLayers:
    """The layers of one pull that have arrived and were verified."""

    def __init__(
        self, reference: Reference, layers: Layers, cas: CAS, assembler: Assembler
    ) -> None:
        self._assembler = assembler
        self._reference = reference
        self._layers = layers
        self._cas = cas
        self._unsaved: dict[str, LayerFile] = {}
        self._saved: set[ImageId] = set()

    async def find(self, layer: Descriptor) -> LayerFile | None:
        """Return a layer that an earlier pull from the same repository has left."""
        if (image := await self._layers.find(self._key(layer))) is None:
            return None
        self._saved.add(image)
        return LayerFile(await self._layers.index_path(image), "kept")

    async def add(self, layer: Descriptor, file: LayerFile) -> None:
        """Note a layer that has just arrived."""
        self._unsaved[self._key(layer)] = file
        if layer.size >= SAVED_AT_ONCE_BYTES:
            await self._save(self._key(layer))

    async def save_all(self) -> None:
        """Store the layers of a pull that has failed or was cancelled."""
        for key in list(self._unsaved):
            await self._save(key)

    async def forget(self) -> None:
        """Drop the single layers from the build cache, because their image is complete."""
        for image in self._saved:
            with contextlib.suppress(Error):  # They expire like any other cached step.
                await self._layers.forget(image)

    async def _save(self, key: str) -> None:
        try:
            index = await self._assembler.keep(self._unsaved[key])
            await asyncio.to_thread(self._cas.sync)
            self._saved.add(await self._layers.save_written(index, ImageConfig(), [key]))
        except (Error, OSError) as error:  # The pull's own outcome matters more.
            log.info("a pulled layer is not kept", image=str(self._reference), why=str(error))
        self._unsaved.pop(key, None)

    def _key(self, layer: Descriptor) -> str:
        """Include the repository, so that knowing a private layer's digest does not open it."""
        text = f"hostd oci layer {self._reference.base_url} {layer.digest}"
        return blake3(text.encode()).hexdigest()
