"""Saves the changes of a running container again and again, each time as one whole layer."""

from __future__ import annotations

import time
from collections.abc import Collection, Sequence
from typing import Final

from hostd.clock import scaled
from hostd.errors import BlobCorruptError, BlobMissingError, StorageFullError
from hostd.fs.image import ImageStore
from hostd.fs.rootfs import RootFS
from hostd.fs.saving.overlay import LowerLayers
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.updates import stacked, updated
from hostd.fs.saving.walk import Scope
from hostd.fs.tree import Node, Tree, directory, split
from hostd.fs.versions.patching import change_of, save_patched, save_with_pieces, view_of
from hostd.fs.volumes import changes_between
from hostd.ids import ImageId
from hostd.model import ImageConfig

SAVE_EVERY_S: Final = scaled(60.0)
SAVE_SHARE: Final = 10
"""Saving in the background takes at most one part in so many of the time."""
PATCHED_ENTRIES_MIN: Final = 200
"""A layer with fewer names gets a new index at each save, which is small and can be mounted."""


class LayerSaver:
    """Saves the changes of one root. Blocking; not for several threads at once."""

    def __init__(
        self,
        images: ImageStore,
        root: RootFS,
        scope: Scope,
        config: ImageConfig,
        *,
        layers: Sequence[ImageId] = (),
        earlier: ImageId | None = None,
        is_unused: bool = False,
    ) -> None:
        """Prepare to save. The last save leaves the root read-only.

        Args:
            layers: the images above which the layer will be mounted.
            earlier: the layer of earlier containers, which the new one includes.
            is_unused: nothing was ever saved, so no layer is made while there are no changes.
        """
        mounted = root.owned_copies or root.images
        self.reader = ChangeReader(
            root.upper,
            images.cas,
            lower=lambda: LowerLayers(lambda: [view_of(images, each).tree for each in mounted]),
            scope=scope,
            mounted_at=root.path,
            is_mounted=root.is_mounted,
        )
        self._images = images
        self._layers = layers
        self._earlier = earlier
        self._config = config
        self._scope = scope
        self._is_unused = is_unused
        self._changes = directory()
        self._has_unsaved_changes = False
        self._added: Node | None = None
        self._left_out: frozenset[bytes] = frozenset()
        self._saved: tuple[ImageId, Node] | None = None
        self.pause_s = SAVE_EVERY_S
        self.last_update: Node | None = None
        """What the last reading has found."""

    @property
    def latest(self) -> ImageId | None:
        """The newest layer that this saver has stored."""
        return None if self._saved is None else self._saved[0]

    @property
    def changes(self) -> Node:
        """The writable layer as the last reading has found it."""
        return self._changes

    def add(self, files: Node | None) -> None:
        """Let the next saves include files from elsewhere, in place of those of the last call."""
        if files is not self._added:
            self._added = files
            self._has_unsaved_changes = True

    def leave_out(self, paths: frozenset[bytes]) -> None:
        """Let the next saves drop these paths, in place of those of the last call.

        The scope must not select them, and must select the others again.
        """
        if changed := paths ^ self._left_out:
            self._changes = _without(self._changes, changed)
            self._left_out, self._has_unsaved_changes = paths, True
            self._is_unused &= self._earlier is None  # That layer may have the paths too.
            if self.reader.cache is not None:
                for path in changed:
                    self.reader.cache.unlist(path)

    def save(self, *, is_last: bool, is_awaited: bool = False) -> ImageId | None:
        """Store the layer on this host; None: nothing has changed.

        With ``is_awaited``, a file that has just shrunk is taken too, half rewritten or not.

        Raises:
            Error, OSError: it cannot be read or stored.
        """
        started = time.monotonic()
        try:
            return self._save(is_last=is_last, is_awaited=is_awaited)
        finally:
            self.pause_s = max(SAVE_EVERY_S, SAVE_SHARE * (time.monotonic() - started))

    def _save(self, *, is_last: bool, is_awaited: bool) -> ImageId | None:
        images = self._images
        if is_last:
            self.reader.finish()
        elif self._has_unsaved_changes:  # No image has protected their blobs meanwhile.
            self.reader.forget_lost_content(self._changes)
        update = self.last_update = self.reader.read(self._changes, is_background=not is_awaited)
        if update is not None:
            self._changes, self._has_unsaved_changes = updated(self._changes, update), True
        self.reader.confirm()
        if not self._has_unsaved_changes:
            return None
        earlier = images.tree(self._earlier).root if self._earlier is not None else None
        if earlier is not None:
            earlier = _without(earlier, self._left_out)
        changes = _without_empty_ways(self._changes, earlier, b"", self._scope)
        if self._added is not None:
            changes = _with_added(changes, self._added)
        if self._is_unused and not changes.children:
            return None
        layer = stacked(changes, earlier, [images.open_index(each) for each in self._layers])
        try:
            image = self._patched(layer) or save_with_pieces(images, Tree(layer), self._config)
        except StorageFullError as error:
            before = (earlier or directory()) if self._saved is None else self._saved[1]
            if self._lacks_only_optional(before, layer):
                error.fields["is_optional"] = True
            raise
        is_new = self._saved is None or image != self._saved[0]
        self._is_unused, self._has_unsaved_changes, self._saved = False, False, (image, layer)
        return image if is_new else None

    def _lacks_only_optional(self, before: Node, layer: Node) -> bool:
        """Return whether the last stored layer has all changes outside the optional directories."""
        changed = Tree(changes_between(before, layer) or directory()).walk()
        paths = [*self.reader.unfit, *(path for path, node in changed if not node.is_dir)]
        return bool(paths) and all(map(self._scope.is_optional, paths))

    def _patched(self, layer: Node) -> ImageId | None:
        """Store a large layer as a patch of the last one. Return None if it needs a new index."""
        if self._saved is None:
            return None
        image, before = self._saved
        if (difference := changes_between(before, layer)) is None:
            return image
        # A whiteout in a patch removes a name, so the layer's own whiteouts must lie in the index.
        is_small = self._images.manifest(image).entries < PATCHED_ENTRIES_MIN
        if is_small or _unpatchable(before) != _unpatchable(layer):
            return None
        try:
            change = change_of(view_of(self._images, image), difference)
        except BlobMissingError, BlobCorruptError:
            return None
        return save_patched(self._images, image, change, "") if change.patch else image


def _without(root: Node, paths: Collection[bytes]) -> Node:
    """Return a tree without some paths. The given one stays as it is."""
    below: dict[bytes, list[bytes]] = {}
    for path in paths:
        name, *rest = split(path)
        below.setdefault(name, []).append(b"/".join(rest))
    children = {
        name: _without(child, below[name]) if name in below else child
        for name, child in root.children.items()
        if b"" not in below.get(name, ())
    }
    return root.replace(children=children) if below else root


def _with_added(changes: Node | None, added: Node) -> Node:
    """Return changes with further files. The directories that lead to them stay as they are."""
    if not added.is_dir:
        return added
    if changes is None or not changes.is_dir:
        changes = directory()
    own = changes.children
    more = {name: _with_added(own.get(name), node) for name, node in added.children.items()}
    return changes.replace(children=own | more)


def _unpatchable(layer: Node) -> set[tuple[bytes, bytes]]:
    """Return the paths of a layer's whiteouts, and of its hard links with their first names."""
    first_names: dict[int, bytes] = {}
    return {
        (path, first)
        for path, node in Tree(layer).walk()
        if (first := b"" if node.is_whiteout else first_names.setdefault(id(node), path)) != path
    }


def _without_empty_ways(node: Node, earlier: Node | None, path: bytes, scope: Scope) -> Node:
    """Leave out the kept directories in which nothing has changed, and those that lead there.

    Empty optional directories are left out too, since most of them only lead to caches.
    """
    if not node.is_dir or (scope.contains(path) and not scope.is_optional(path)):
        return node
    children = {}
    for name, child in node.children.items():
        before = None if earlier is None else earlier.children.get(name)
        inner = _without_empty_ways(child, before, path + b"/" + name, scope)
        was_emptied = inner.opaque and before is not None
        if inner.children or was_emptied or not inner.is_dir:
            children[name] = inner
    return node.replace(children=children)
