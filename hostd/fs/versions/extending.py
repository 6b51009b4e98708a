"""Stores the result of a build step as an *extended* image: another image's index, and patches.

The format is that of a volume's versions, with one more rule: **the index and the patches hold no
name and no content that the image itself lacks.** Whoever runs an image gets all its parts, and
whoever knows a digest can read the blob. So a patch may add files and change their times, modes
and owners, but it hides nothing. What a step removes or replaces is cut out of the patch that has
it. If the index has it, a new index is written.

Steps tend to replace the same few files again, such as a report or a package list. So the newest
files stay out of a new index or a large patch, and get a small patch of their own.
"""

from __future__ import annotations

import heapq
import itertools
import stat
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from hostd.errors import BlobError, NotFoundError
from hostd.fs.image import TREE_ENTRIES_MAX, ImageManifest, ImageStore, manifest_text
from hostd.fs.tree import Node, Tree
from hostd.fs.versions.patches import Patch, Patches
from hostd.fs.versions.patching import ROW_BYTES_MIN, check_patch, patched_bytes_max, with_patch
from hostd.fs.versions.tree_changes import (
    Entry,
    HardLinks,
    Path,
    TreeChanges,
    compare,
    entries_of,
    hard_links_of,
    node_at,
    selection,
    without,
)
from hostd.idle.caches import ExpiringCache
from hostd.ids import ImageId
from hostd.model import ImageConfig

ENTRIES_MIN: Final = 2_000
"""A smaller image gets an index of its own, which has about half a megabyte at most."""
NEWEST_MAX: Final = 1_000
"""A change of more names is large, and only so many of its files count as the newest."""
NEWEST_NS: Final = 86_400 * 10**9
"""The newest files lie within so long a time. The files of wheels are dated 2020."""
NEWEST_BYTES_MAX: Final = 256 << 10
"""The files of the last patches stay out of a new index too, as far as those are so short."""
RECENT_MAX: Final = 32
"""So many results of large changes are remembered as starting points for similar ones."""
SAMPLED_DIRECTORIES: Final = 1_000
"""On top of Debian, a walk by levels reaches ``site-packages`` within so many directories."""
COMPARED_MAX: Final = 2
"""So many of them are compared in full, since that may mean reading a whole index."""


class Saved(NamedTuple):
    """A stored image, and the one that it was derived from."""

    image: ImageId
    origin: ImageId


class Extender:
    """Saves trees at the cost of their changes. Synchronous and thread-safe."""

    def __init__(self, images: ImageStore) -> None:
        self._images = images
        self._hard_links = lru_cache(8)(self._find_hard_links)
        self._recent_file = images.root / "recent-large-steps"
        self._lock = threading.Lock()
        self._last_large = ExpiringCache[ImageId, Tree](self._lock)
        """The tree of the last large change. The next one probably shares its wheels' nodes."""

    def save(
        self, tree: Tree, config: ImageConfig, parent: ImageId, *, python: str | None = None
    ) -> Saved:
        """Store a tree that was made from an image, as ``ImageStore.save`` does.

        A large change may have been made before, as when a project's packages are installed again
        with one more. Then the result extends that earlier result instead of the parent.
        """
        try:
            changes = compare(self._images.tree(parent).root, tree.root)
        except NotFoundError, BlobError:
            return Saved(self._images.save(tree, config, python=python), parent)
        is_large = _is_large(changes)
        manifest, origin = None, parent
        if is_large:
            manifest, origin = self._extend_similar(tree) or (None, parent)
        manifest = manifest or self._extend(parent, tree, changes)
        manifest = manifest or self._write_index(parent, tree, changes)
        if manifest is None:
            image = self._images.save(tree, config, python=python)
        else:
            image = self._images.save_manifest(replace(manifest, config=config, python=python))
        if is_large:
            self._note_recent(image, origin)
            fits = self._images.manifest(image).entries <= TREE_ENTRIES_MAX
            with self._lock:
                self._last_large.clear()
                if fits:
                    self._last_large[image] = tree
        return Saved(image, origin)

    def _extend(self, origin: ImageId, tree: Tree, changes: TreeChanges) -> ImageManifest | None:
        """Describe a tree by an image's index and patches. None means that it needs a new index."""
        images, manifest = self._images, self._images.manifest(origin)
        if manifest.entries < ENTRIES_MIN or not self._have_parts(manifest):
            return None
        base, removed = images.base_of(origin), [path for path, _ in changes.removed]
        below = images.tree(base).root
        if any(node_at(below, path) is not None for path in removed):
            return None
        room = patched_bytes_max(manifest.index_bytes)
        changed = list(itertools.islice(changes.changed(), room // ROW_BYTES_MIN + 1))
        if len(changed) * ROW_BYTES_MIN > room:
            return None
        if not changes.keeps_hard_links(self._hard_links(base)):
            return None
        parts = [self._without(each, removed) for each in _parts_of(manifest)]
        paths = {path for path, _ in changed}
        newest = set(_newest(changed)) if len(changed) > NEWEST_MAX else paths
        for group in filter(None, (paths - newest, newest)):
            check_patch(layer := selection(tree.root, group))
            if (stacked := with_patch(images, parts, layer, manifest.index_bytes)) is None:
                return None
            parts = stacked
        added = [node for _, node in entries_of(changes.added)]
        gone = [node for _, node in entries_of(changes.removed)]
        return self._described(manifest, base, parts, added, gone)

    def _without(self, patch: Patch, paths: Sequence[Path]) -> Patch:
        if not paths:
            return patch
        store = self._images.patches
        layer = store.layer(patch)
        rest = without(layer, paths)
        return patch if rest is layer else store.store(store.encode(rest), rest)

    def _have_parts(self, manifest: ImageManifest) -> bool:
        """Return whether the index and patches are whole. They are synced, and count as used."""
        cas, names = self._images.cas, manifest.own_blobs()
        if cas.unproved(names, is_wanted=True):
            return False
        if cas.unsynced(names):  # They were fetched.
            cas.sync()
        return True

    def _write_index(
        self, parent: ImageId, tree: Tree, changes: TreeChanges
    ) -> ImageManifest | None:
        """Describe a tree by a new index, and a patch with its newest files if it has some."""
        images, earlier = self._images, self._images.manifest(parent)
        changed = list(changes.changed())
        if earlier.entries + len(changed) < ENTRIES_MIN:
            return None
        paths = set(_newest(changed))
        room = NEWEST_BYTES_MAX
        for patch in reversed(_parts_of(earlier)):
            if (room := room - patch.size) >= 0:
                with suppress(BlobError):
                    paths.update(
                        path for path, _ in entries_of([((), images.patches.layer(patch))])
                    )
        files = {
            path: node
            for path in paths - hard_links_of(tree.root).keys()
            if (node := node_at(tree.root, path)) is not None and not node.is_dir
        }
        if not files:
            return None
        check_patch(layer := selection(tree.root, files))
        rest = Tree(without(tree.root, files))
        base = images.save(rest, ImageConfig(), shared_entries=earlier.entries)
        parts = [images.patches.store(images.patches.encode(layer), layer)]
        return self._described(images.manifest(base), base, parts, list(files.values()), [])

    def _described(
        self,
        earlier: ImageManifest,
        base: ImageId,
        parts: Sequence[Patch],
        added: Sequence[Node],
        gone: Sequence[Node],
    ) -> ImageManifest:
        if not parts:
            return earlier
        if earlier.patches:
            below = earlier.patches.base
        else:  # The parent's variables may hold a secret, and its id would let anybody read them.
            bare = replace(self._images.manifest(base), config=ImageConfig(), python=None)
            below = self._images.cas.put_bytes(manifest_text(bare))
        return replace(
            earlier,
            entries=earlier.entries + len(added) - len(gone),
            size_bytes=earlier.size_bytes + _size_of(added) - _size_of(gone),
            big_files=(),
            xattrs=earlier.xattrs or any(node.xattrs for node in added),
            patches=Patches(below, tuple(parts)),
            volume=UNSET,
            is_extended=True,
        )

    def _find_hard_links(self, base: ImageId) -> HardLinks:
        if self._images.open_index(base).inodes == self._images.manifest(base).entries + 1:
            return {}
        return hard_links_of(self._images.tree(base).root)

    # --- similar images --------------------------------------------------------------------------

    def _extend_similar(self, tree: Tree) -> tuple[ImageManifest, ImageId] | None:
        """Describe a tree by a recent image whose index holds nothing else, and name that image."""
        with self._lock:
            known = dict(self._last_large)
        candidates = (each for each in self._recent() if self._may_be_within(each, tree))
        for image in itertools.islice(candidates, COMPARED_MAX):
            with suppress(NotFoundError, BlobError):
                changes = compare((known.get(image) or self._images.tree(image)).root, tree.root)
                if (manifest := self._extend(image, tree, changes)) is not None:
                    return manifest, image
        return None

    def _may_be_within(self, image: ImageId, tree: Tree) -> bool:
        """Return whether a tree has the names in the upper directories of an image's index."""
        try:
            index = self._images.open_index(self._images.base_of(image))
        except NotFoundError, BlobError:
            return False
        directories = [(index.root_nid, tree.root)]
        for nid, node in itertools.islice(directories, SAMPLED_DIRECTORIES):
            for name, child, kind in index.readdir(nid):
                if (found := node.children.get(name)) is None:
                    return False
                if kind == stat.S_IFDIR:
                    directories.append((child, found))
        return True

    def _recent(self) -> list[ImageId]:
        """Return the last results of large changes, the newest first. They may be gone."""
        with self._lock, suppress(OSError):
            return [ImageId(each) for each in self._recent_file.read_text("latin-1").split()]
        return []

    def _note_recent(self, image: ImageId, origin: ImageId) -> None:
        others = [each for each in self._recent() if each not in (image, origin)]
        with self._lock, suppress(OSError):  # It only saves space.
            self._recent_file.write_text("\n".join([image, *others][:RECENT_MAX]), "latin-1")


def _parts_of(manifest: ImageManifest) -> Sequence[Patch]:
    return manifest.patches.parts if manifest.patches else ()


def _is_large(changes: TreeChanges) -> bool:
    return next(itertools.islice(changes.changed(), NEWEST_MAX, None), None) is not None


def _newest(changed: Sequence[Entry]) -> list[Path]:
    """Return the changed files that later steps are most likely to replace."""
    files = [(node.mtime_ns, path) for path, node in changed if not node.is_dir]
    if len(changed) > NEWEST_MAX and files:
        files = heapq.nlargest(NEWEST_MAX, files)
        files = [each for each in files if each[0] >= files[0][0] - NEWEST_NS]
    return [path for _, path in files]


def _size_of(nodes: Iterable[Node]) -> int:
    return sum(node.size for node in nodes if stat.S_ISREG(node.mode))
