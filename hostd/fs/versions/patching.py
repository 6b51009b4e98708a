"""Changing an image at the cost of the change: by a patch, and now and then by a new index.

The newest patches are merged whenever one is less than twice as long as the next, so there are few.
A new index is written when the patches have grown to a quarter of the old one. Both cost about as
much as the changes that led there, times the logarithm of their number. Patches are held in memory,
so there is also a fixed limit to their length.
"""

from __future__ import annotations

import functools
import io
import stat
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from hostd.fs.erofs import stream_index
from hostd.fs.image import ImageStore
from hostd.fs.tree import Node, Tree, directory, facts_of, merge_layer, nodes_in, place, whiteout
from hostd.fs.versions.patches import INLINE_BYTES_MAX, Patch, Patches, composed, pieced
from hostd.fs.versions.pieces import joined
from hostd.fs.versions.view import View
from hostd.ids import ImageId
from hostd.model import ImageConfig

PATCHED_BYTES_MIN: Final = 16 << 10
"""Patches may be so long whatever the index is."""
PATCHED_BYTES_MAX: Final = 8 << 20
"""About 70,000 files."""
ROW_BYTES_MIN: Final = 32
JOINED_BYTES_MAX: Final = 8 << 20
"""A host fetches at most so many bytes of pieces in order to write a volume's index."""


@dataclass(slots=True)
class Change:
    """A layer, reduced to what it changes in an image."""

    patch: Node | None = None
    """None: nothing."""
    entries: int = 0
    size_bytes: int = 0
    """By how much the image grows."""
    has_hard_links: bool = False
    """A patch can neither hold nor count them."""
    placed: set[Node] = field(default_factory=set)
    """The nodes that are no directories."""
    unchanged: set[Node] = field(default_factory=set)
    """The layer's files that the image has already."""


def view_of(images: ImageStore, image: ImageId, *more: Node) -> View:
    """The files of an image, plain or patched, below further layers."""
    return View(images.open_index(images.base_of(image)), [*images.patches_of(image), *more])


def change_of(view: View, layer: Node) -> Change:
    """What a layer does to an image."""
    change = Change()
    change.patch = _reduced(view.tree.root, layer, change)
    if change.has_hard_links or view.saw_hard_link:
        # A file that looks the same may have gained or lost a name.
        change = Change(has_hard_links=True)
        change.patch = _reduced(view.tree.root, layer, change)
    return change


def _reduced(old: Node | None, new: Node, change: Change) -> Node | None:
    if old is not None and not (old.is_dir and new.is_dir and not new.opaque):
        if not new.is_dir and facts_of(old) == facts_of(new) and not change.has_hard_links:
            change.has_hard_links = new in change.placed or new in change.unchanged
            change.unchanged.add(new)
            return None
        for gone in nodes_in(old):
            _count(gone, change, -1)
        return new if new.is_whiteout else _reduced(None, new, change)
    if new.is_whiteout:
        return None
    if old is None:
        _count(new, change, 1)
    if not new.is_dir:
        change.has_hard_links |= new in change.placed or new in change.unchanged
        change.placed.add(new)
        return new
    children = {}
    for name, node in new.children.items():
        below = None if old is None else old.children.get(name)
        if (reduced := _reduced(below, node, change)) is not None:
            children[name] = reduced
    top = old if old is not None and new.implicit else new
    if old is not None and not children and facts_of(old) == facts_of(top):
        return None
    return top.replace(children=children, opaque=old is None, implicit=False, packed=None)


def _count(node: Node, change: Change, sign: int) -> None:
    change.entries += sign
    change.size_bytes += sign * node.size if stat.S_ISREG(node.mode) else 0


def save_patched(images: ImageStore, image: ImageId, change: Change, volume: str) -> ImageId | None:
    """Store an image with a change as a patch; None: it is time for a new index.

    Raises:
        InvalidError: the change cannot be in an image.
        StorageFullError: no space is left.
    """
    assert change.patch is not None, image
    manifest = images.manifest(image)
    parts = list(manifest.patches.parts) if manifest.patches else []
    entries, base = manifest.entries + change.entries, images.manifest(images.base_of(image))

    room = patched_bytes_max(manifest.index_bytes + sum(each.pieced_bytes for each in parts))
    rows = max(len(change.placed), change.entries)  # The second counts new directories too.
    is_too_long = ROW_BYTES_MIN * rows + sum(each.size for each in parts) > room
    if change.has_hard_links or entries < base.entries // 2 or is_too_long:
        return None
    check_patch(change.patch)
    if (stacked := with_patch(images, parts, change.patch, manifest.index_bytes)) is None:
        return None
    below = manifest.patches.base if manifest.patches else images.cas.put_bytes(images.text(image))
    return images.save_manifest(
        msgspec.structs.replace(
            manifest,
            entries=entries,
            size_bytes=manifest.size_bytes + change.size_bytes,
            big_files=(),
            patches=Patches(below, tuple(stacked)),
            volume=volume or msgspec.UNSET,
            is_extended=msgspec.UNSET,
        )
    )


def patched_bytes_max(whole_bytes: int) -> int:
    """Return how long the patches may be that save writing so many bytes anew."""
    return min(max(PATCHED_BYTES_MIN, whole_bytes // 4), PATCHED_BYTES_MAX)


def with_patch(
    images: ImageStore, earlier: Sequence[Patch], layer: Node, index_bytes: int
) -> list[Patch] | None:
    """Store a patch on top of others, and return them all; None: they would be too long."""
    parts, top = list(earlier), images.patches.encode(layer)
    merged: list[Patch] = []
    while parts and parts[-1].size < max(2 * top.size, INLINE_BYTES_MAX):
        merged.append(parts.pop())
        layer = composed(images.patches.layer(merged[-1]), layer)
        top = images.patches.encode(layer)
    room = patched_bytes_max(index_bytes + sum(each.pieced_bytes for each in (*parts, top)))
    if sum(each.size for each in (*parts, top)) > room:
        return None
    images.patches.forget(merged)
    return [*parts, images.patches.store(top, layer)]


def check_patch(layer: Node) -> None:
    """InvalidError unless an index could hold all that it brings."""
    stream_index(merge_layer(Tree(), Tree(layer)), io.BytesIO(), io.BytesIO(), len, lambda _: None)


def whole_tree(images: ImageStore, image: ImageId, *more: Node, sync: bool) -> Tree:
    """All files of an image with further layers, as an index takes them; its pieces must be here.

    Raises:
        BlobMissingError, BlobCorruptError: of a piece.
    """
    tree, patch = images.tree(images.base_of(image)), _one_patch(images, image, more, sync=sync)
    return tree if patch is None else merge_layer(tree, Tree(patch))


def tree_with_pieces(images: ImageStore, image: ImageId) -> Tree:
    """Return all files of an image without joining their pieces, so that no blob must be here."""
    tree, patches = images.tree(images.base_of(image)), images.patches_of(image)
    return merge_layer(tree, Tree(functools.reduce(composed, patches))) if patches else tree


def _one_patch(
    images: ImageStore, image: ImageId, more: Sequence[Node], *, sync: bool
) -> Node | None:
    patch = None
    for layer in (*images.patches_of(image), *more):
        patch = composed(patch, layer)
    return joined(images.cas, patch, sync=sync) if patch is not None and pieced(patch) else patch


def save_plain(
    images: ImageStore,
    image: ImageId,
    change: Change,
    config: ImageConfig,
    *,
    sync: bool,
    volume: str,
    label: bytes = b"",
) -> ImageId:
    """Store an image with its patches and a change in one new index; its pieces must be here.

    A large image is never in memory as a whole, unless it has hard links. The keywords are those of
    ``ImageStore.save``.
    """
    more = () if change.patch is None else (change.patch,)
    base = images.base_of(image)
    added = images.manifest(image).entries + change.entries - images.manifest(base).entries
    if change.has_hard_links or not images.is_streamed(base, added):
        tree = whole_tree(images, image, *more, sync=sync)
        return images.save(tree, config, sync=sync, volume=volume, label=label)
    patch = _one_patch(images, image, more, sync=sync)
    tree = View(images.open_index(base), () if patch is None else (patch,)).tree
    return images.save_streamed(tree, config, sync=sync, volume=volume, label=label)


def save_around_pieces(
    images: ImageStore,
    image: ImageId,
    change: Change,
    volume: str,
    joined_bytes_max: int = JOINED_BYTES_MAX,
) -> ImageId | None:
    """Like ``save_plain``, but large files whose pieces lie elsewhere stay in a patch.

    Returns:
        None if joining all pieces on this host costs little, or a patch cannot hold those files.
    """
    assert change.patch is not None, image
    patch = functools.reduce(composed, (*images.patches_of(image), change.patch))
    absent = (each for each in pieced(patch) if each.digest and not images.cas.has(each.digest))
    if sum(each.size for each in absent) <= joined_bytes_max:
        return None
    hiding, files = directory(implicit=True), directory(implicit=True)
    for path, node in Tree(patch).walk():
        if node.pieces:
            place(hiding, path, whiteout())
            place(files, path, node)
    hidden = change_of(view_of(images, image, change.patch), hiding).patch
    assert hidden is not None, image
    rest = Change(composed(change.patch, hidden), has_hard_links=change.has_hard_links)
    plain = save_plain(images, image, rest, ImageConfig(), sync=True, volume=volume)
    return save_patched(images, plain, change_of(view_of(images, plain), files), volume)


def save_with_pieces(images: ImageStore, tree: Tree, config: ImageConfig) -> ImageId:
    """As ``ImageStore.save``, for a tree in which files may have pieces: those become a patch."""
    plain, patch = _split(tree.root)
    image = images.save(Tree(plain), config)
    if patch is None:
        return image
    manifest = images.manifest(image)
    files = [node for _, node in Tree(patch).walk() if node.pieces]
    top = images.patches.store(images.patches.encode(patch), patch)
    return images.save_manifest(
        msgspec.structs.replace(
            manifest,
            entries=manifest.entries + len(files),
            size_bytes=manifest.size_bytes + top.pieced_bytes,
            big_files=(),
            patches=Patches(images.cas.put_bytes(images.text(image)), (top,)),
        )
    )


def _split(node: Node) -> tuple[Node, Node | None]:
    """A directory without its files that have pieces, and one with only those."""
    plain, patch = {}, {}
    for name, child in node.children.items():
        if child.is_dir:
            plain[name], below = _split(child)
            if below is not None:
                patch[name] = below
        else:
            (patch if child.pieces else plain)[name] = child
    if not patch:
        return node, None
    return node.replace(children=plain), node.replace(children=patch, packed=None)
