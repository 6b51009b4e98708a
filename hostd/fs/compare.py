"""Finds the files in which two trees or two images differ by content. Blocking."""

from __future__ import annotations

import stat
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from blake3 import blake3

from hostd.fs.image import ImageStore
from hostd.fs.patching import view_of
from hostd.fs.tree import Node
from hostd.ids import Digest, ImageId, digest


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
    before, after = (view_of(images, each).tree.root if each else None for each in (old, new))
    if old is None or new is None or images.base_of(old) != images.base_of(new):
        return _changes(before, after, b"", None)
    return _changes(before, after, b"", [*images.patches_of(old), *images.patches_of(new)])


def _changes(
    old: Node | None, new: Node | None, path: bytes, patches: Sequence[Node] | None
) -> Iterator[FileChange]:
    before, after = _as_file(old), _as_file(new)
    if _content(before) != _content(after):
        yield FileChange(path, before, after)
    if patches is not None and any(each.opaque or not each.is_dir for each in patches):
        patches = None
    both = [each for each in (old, new) if each is not None]
    for name in sorted(
        {name for each in (both if patches is None else patches) for name in each.children}
    ):
        inner = patches and [each.children[name] for each in patches if name in each.children]
        yield from _changes(
            old and old.children.get(name),
            new and new.children.get(name),
            path + b"/" + name,
            inner,
        )


def _as_file(node: Node | None) -> Node | None:
    is_file = node is not None and (stat.S_ISREG(node.mode) or stat.S_ISLNK(node.mode))
    return node if is_file else None


def _content(node: Node | None) -> object:
    return node and (node.mode & 0o170100, node.digest, node.inline or b"", node.target)
