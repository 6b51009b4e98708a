"""Makes images from layers, without holding their trees in the daemon.

The daemon stores the content of a layer while it arrives, and writes a listing of its entries. The
pool then builds the trees under a limit on memory, so a huge image fails only its own request.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import shutil
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import NamedTuple, Self

from hostd.build.compression import Growth, Pieces
from hostd.build.unpacking import ArchiveReader, ListingBudget
from hostd.fs import CAS
from hostd.fs.durable import storage_errors
from hostd.fs.unpacked.assembly import LayerFile, WrittenIndex, write_kept, write_merged
from hostd.fs.unpacked.entries import encoded
from hostd.pool.budget import INPUT_TASK_BYTES
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane


class ListedLayer(NamedTuple):
    """A layer whose content is stored, and whose entries are in a listing."""

    file: LayerFile
    members: int
    has_end: bool
    """Whether the block of zeros that ends an archive was there."""


class Assembler:
    """The scratch files of one import, pull or ADD. They go when the ``async with`` ends."""

    def __init__(self, cas: CAS, owner: str) -> None:
        self._cas = cas
        self._lane = Lane("unpacking an image", owner)
        self._directory = cas.scratch_name()
        self._numbers = itertools.count()
        self._budget = ListingBudget()

    async def __aenter__(self) -> Self:
        with storage_errors():
            await asyncio.to_thread(os.mkdir, self._directory)
        return self

    async def __aexit__(self, *_: object) -> None:
        await asyncio.to_thread(shutil.rmtree, self._directory, ignore_errors=True)

    def list_layer(
        self, source: Pieces, *, has_whiteouts: bool = True, growth: Growth | None = None
    ) -> ListedLayer:
        """Read a layer's archive. It blocks, and has the errors of ``unpack_stream``."""
        archive = ArchiveReader(source, self._budget, is_layer=has_whiteouts, growth=growth)
        path = self._new_path()
        with storage_errors(), open(path, "wb") as file, archive.entries(self._cas) as entries:
            file.writelines(map(encoded, entries))
        return ListedLayer(LayerFile(path, "listing"), archive.members, archive.has_end)

    async def merge(
        self, layers: Sequence[LayerFile], also: Collection[int] = ()
    ) -> list[WrittenIndex]:
        """Write the index of the lowest layers for each count in ``also``, and last that of all.

        Raises:
            InvalidError: the layers cannot be an image.
            TaskMemoryError, StorageFullError: the host has too little memory or space for them.
        """
        outputs = {count: self._new_path() for count in (*also, len(layers))}
        return await self._in_pool(partial(write_merged, layers, outputs))

    async def keep(self, layer: LayerFile) -> WrittenIndex:
        """Write an index from which a later pull can read a layer. Raises as ``merge``."""
        return await self._in_pool(partial(write_kept, layer, self._new_path()))

    async def write(self, task: Callable[[str, int], WrittenIndex], index: int) -> WrittenIndex:
        """Run a task that gets a path for its output and an open index. Raises as ``merge``."""
        return await self._in_pool(partial(task, self._new_path()), index)

    async def _in_pool[T](self, call: Callable[..., T], *descriptors: int) -> T:
        with storage_errors():
            return await POOL.run(
                call, self._lane, descriptors=descriptors, memory_bytes=INPUT_TASK_BYTES
            )

    def _new_path(self) -> str:
        return f"{self._directory}/{next(self._numbers)}"
