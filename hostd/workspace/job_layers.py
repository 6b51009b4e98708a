"""Turns a workspace's saved files into layers that a job mounts above the workspace's image.

A saved home is an index with patches, and its paths begin at the home. A job needs plain layers
with whole paths. The index is converted once, and the patches become a second, small layer. So
after an edit, the cost depends on what has changed and not on the size of the home.
"""

from __future__ import annotations

import asyncio
import functools
import os
import time
from collections.abc import Callable
from weakref import WeakValueDictionary

from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.garbage import Secure
from hostd.fs.saving.updates import stacked
from hostd.fs.tree import directory, split
from hostd.fs.versions.patches import composed
from hostd.fs.versions.patching import whole_tree
from hostd.fs.versions.pieces import joined
from hostd.ids import ImageId
from hostd.model import ImageConfig
from hostd.store import Store
from hostd.store.files.workspaces import SavedFiles

REMEMBERED_MAX = 1_000
SECURE_FOR_S = 30.0
"""No garbage collection takes a layer so soon after it was secured."""


class WorkspaceLayers:
    """Makes such layers on this host, and brings them to enough others."""

    def __init__(self, store: Store, fs: FileSystem, images: ImageStore, secure: Secure) -> None:
        self._store, self._fs, self._images, self._secure = store, fs, images, secure
        self._made: dict[tuple[ImageId, str], tuple[ImageId, float]] = {}
        """The layer for each saved image and path, and when it was secured."""
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def of(self, saved: SavedFiles, home: str) -> list[ImageId]:
        """Return the layers of a copy, top first. With an empty ``home``, the home is left out."""
        images, layers = self._images, []
        async with self._locks.setdefault(home, asyncio.Lock()):
            if (root := saved.root) is not None:
                layers.append(await self._layer(root, "/", lambda: self._root(root)))
            if (files := saved.home) is not None and home:
                await self._fs.have_index(files)
                base = images.base_of(files)
                below = await self._layer(base, home, lambda: _at(home, images.tree(base).root))
                layers.append(below)
                if base != files:
                    changes = functools.partial(self._changes, files, home, below)
                    layers.append(await self._layer(files, home, changes))
        return layers[::-1]

    def _root(self, image: ImageId) -> Node:
        """The index keeps its whiteouts, which hide files of the workspace's image."""
        return whole_tree(self._images, image, sync=True).root

    def _changes(self, image: ImageId, home: str, below: ImageId) -> Node:
        images = self._images
        patch = joined(images.cas, functools.reduce(composed, images.patches_of(image)), sync=True)
        return stacked(_at(home, patch), None, [images.open_index(below)])

    async def _layer(self, source: ImageId, path: str, make: Callable[[], Node]) -> ImageId:
        """Return the layer that was made of an image before, if it is still kept, or a new one."""
        known = self._made.pop((source, path), None)
        if known is not None and (
            time.monotonic() < known[1] + SECURE_FOR_S or await self._store.jobs.has_layer(known[0])
        ):
            await self._fs.have_index(known[0])
        else:
            await self._fs.have_index(source)
            if self._images.manifest(source).patches:
                await self._fs.have_pieces(source)
            layer = await asyncio.to_thread(lambda: self._images.save(Tree(make()), ImageConfig()))
            await self._secure(layer)
            known = layer, time.monotonic()
        self._made[source, path] = known
        if len(self._made) > REMEMBERED_MAX:
            del self._made[next(iter(self._made))]
        return known[0]


def _at(path: str, node: Node) -> Node:
    """Return a root that has only this directory, at a path."""
    for name in reversed(split(os.fsencode(path))):
        node = directory(children={name: node})
    return node
