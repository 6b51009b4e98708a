"""The files with which a shared directory begins, also when its gang starts over."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence

from hostd.fs import FileSystem, ImageStore, Tree
from hostd.fs.tree import merge_layer
from hostd.fs.versions.patching import save_with_pieces, tree_with_pieces
from hostd.fs.volumes import empty_volume
from hostd.ids import ImageId
from hostd.model import ImageConfig


async def submitted_directory(
    fs: FileSystem, images: ImageStore, layers: Sequence[ImageId], directory: str
) -> ImageId:
    """Store what a job's layers have in its working directory, as a version of a volume."""
    for layer in layers:
        await fs.have_index(layer)

    def store() -> ImageId:
        tree = empty_volume()
        for layer in reversed(layers):
            found = tree_with_pieces(images, layer).lookup(os.fsencode(directory))
            if found is not None and found.is_dir:
                tree = merge_layer(tree, Tree(found))
        return save_with_pieces(images, tree, ImageConfig())

    return await asyncio.to_thread(store)
