"""An ADD whose archives are too large for the daemon's memory.

The daemon stores their content and lists their entries, as in an import. A process of the pool then
puts them into the image's tree by the rules of ``placing.py``, and writes the new index.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from hostd.build.archives.assembler import Assembler
from hostd.build.copying import CopyWork
from hostd.build.placing import Copier, Files, opened_archive, owner_ids, sources_of
from hostd.fs import ImageStore
from hostd.fs.index import IndexReader
from hostd.fs.unpacked.assembly import LayerFile, WrittenIndex, read_layer, write_tree
from hostd.ids import Digest, ImageId


async def add_in_pool(
    assembler: Assembler,
    parent: ImageId,
    work: CopyWork,
    images: ImageStore,
    digests: Mapping[str, Digest],
) -> WrittenIndex:
    """Write the index of what ``place_copies`` makes of an image, with the limits of an import.

    It raises the errors of ``place_copies`` and of ``Assembler.merge``.
    """

    def prepare() -> tuple[Copier, list[Files | LayerFile], Path]:
        copier = Copier(work, owner_ids(images.tree_on_demand(parent), work.owner or "", images))
        sources: list[Files | LayerFile] = []
        for source in sources_of(work):
            with opened_archive(source, images, digests) as archive:
                if archive is None:
                    files = copier.files_of(source, images, digests)
                    sources.append(files._replace(nodes=list(files.nodes)))
                else:
                    sources.append(assembler.list_layer(archive, has_whiteouts=False).file)
        return copier, sources, images.open_index(parent).path

    copier, sources, path = await asyncio.to_thread(prepare)
    with await asyncio.to_thread(path.open, "rb") as index:
        return await assembler.write(partial(_write_added, copier, sources), index.fileno())


def _write_added(
    copier: Copier, sources: Sequence[Files | LayerFile], output: str, parent: int
) -> WrittenIndex:
    files = (
        copier.files_of_archive(read_layer(each)) if isinstance(each, LayerFile) else each
        for each in sources
    )
    return write_tree(copier.place(IndexReader.of_descriptor(parent).to_tree(), files), output)
