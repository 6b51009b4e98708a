"""Finds the files in which two trees or two images differ by content. Blocking."""

from __future__ import annotations

import stat
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from blake3 import blake3

from hostd.fs.image import ImageStore
from hostd.fs.tree import Node, facts_of, whiteout
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId, digest

_Pair = tuple[Node | None, Node | None, Sequence[Node] | None]
"""One path in two trees, and in the patches that name all their differences if there are such."""


class FileChange(NamedTuple):
    """A file or link that one of two trees lacks, or has with another content or mode."""

    path: bytes
    old: Node | None
    new: Node | None


def content_digest(node: Node) -> Digest:
    """Return the digest of a regular file, also of one that lies in its index."""
    return node.digest or digest(blake3(node.inline or b"").hexdigest())


def changed_files(old: Node | None, new: Node | None, path: bytes = b"") -> Iterator[FileChange]:
    """Yield the changes below two directories by name. Times and owners do not count."""
    return _changes(old, new, path, None)


def changed_between(
    images: ImageStore, old: ImageId | None, new: ImageId | None
) -> Iterator[FileChange]:
    """Yield the changes between two images whose indexes are here; None is an empty one.

    Of two versions of a volume that share an index, only what their patches name is compared.
    """
    before, after, patches = _roots(images, old, new)
    return _changes(before, after, b"", patches)


def layer_between(images: ImageStore, old: ImageId, new: ImageId) -> Node | None:
    """Return the layer that turns one image into another, or None if they are equal.

    Here times and empty directories count. A directory that is unchanged itself is implicit.
    """
    return _layer(*_roots(images, old, new))


def _roots(images: ImageStore, old: ImageId | None, new: ImageId | None) -> _Pair:
    before, after = (view_of(images, each).tree.root if each else None for each in (old, new))
    if old is None or new is None or images.base_of(old) != images.base_of(new):
        return before, after, None
    return before, after, [*images.patches_of(old), *images.patches_of(new)]


def _layer(old: Node | None, new: Node | None, patches: Sequence[Node] | None) -> Node | None:
    if new is None:
        return old and whiteout()
    is_same = old is not None and facts_of(old) == facts_of(new)
    if not new.is_dir:
        return None if is_same else new
    inner = ((name, _layer(*pair)) for name, pair in _pairs(old, new, patches))
    children = {name: node for name, node in inner if node is not None}
    if is_same and not children:
        return None
    return new.replace(children=children, implicit=is_same, opaque=False, packed=None)


def _changes(
    old: Node | None, new: Node | None, path: bytes, patches: Sequence[Node] | None
) -> Iterator[FileChange]:
    before, after = _as_file(old), _as_file(new)
    if _content(before) != _content(after):
        yield FileChange(path, before, after)
    for name, (old_child, new_child, inner) in _pairs(old, new, patches):
        yield from _changes(old_child, new_child, path + b"/" + name, inner)


def _pairs(
    old: Node | None, new: Node | None, patches: Sequence[Node] | None
) -> Iterator[tuple[bytes, _Pair]]:
    """Yield the entries in which two directories may differ."""
    if patches is not None and any(each.opaque or not each.is_dir for each in patches):
        patches = None
    both = [each for each in (old, new) if each is not None]
    for name in sorted(
        {name for each in (both if patches is None else patches) for name in each.children}
    ):
        inner = patches and [each.children[name] for each in patches if name in each.children]
        yield name, (old and old.children.get(name), new and new.children.get(name), inner)


def _as_file(node: Node | None) -> Node | None:
    is_file = node is not None and (stat.S_ISREG(node.mode) or stat.S_ISLNK(node.mode))
    return node if is_file else None


def _content(node: Node | None) -> object:
    return node and (node.mode & 0o170100, node.digest, node.inline or b"", node.target)
