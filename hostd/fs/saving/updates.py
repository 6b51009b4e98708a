"""What a reading returns, and how it becomes a change or a whole layer.

An *update* is a layer in which implicit directories hold only some of their names, and ``GONE``
stands for a name that is not there. It may repeat files that have not changed.
"""

from __future__ import annotations

import stat
from collections.abc import Callable, Sequence
from typing import Final

from hostd.fs.index import IndexReader
from hostd.fs.tree import Node, directory, whiteout

GONE: Final = Node(mode=0)
_Below = Sequence[tuple[IndexReader, int]]
"""One directory in each of the images that have it."""


def changes_of(saved: Node | None, update: Node) -> Node:
    """Return an update as an ordinary layer above what was saved before it."""
    if update.mode == GONE.mode:
        return whiteout()
    if saved is None or not update.is_dir or (update.opaque and not update.implicit):
        return update
    # What lay in the upper directory alone leaves no mark there when it is deleted.
    children = {} if update.implicit else dict.fromkeys(saved.children, whiteout())
    for name, node in update.children.items():
        children[name] = changes_of(saved.children.get(name) if node.is_dir else None, node)
    return update.replace(children=children, implicit=False, opaque=False)


def updated(told: Node, update: Node) -> Node:
    """The layer after an update; ``told`` is used up."""
    if not update.implicit:
        return update
    children = told.children
    for name, node in update.children.items():
        if node.mode == GONE.mode:
            children.pop(name, None)
        else:
            children[name] = (
                updated(children.get(name) or directory(), node) if node.implicit else node
            )
    return update.replace(children=children, implicit=False)


def postpone_deletions(
    update: Node, saved: Node | None, applies: Callable[[bytes], bool], path: bytes = b""
) -> list[bytes]:
    """Take the deletions out of an update, in place, and return their paths.

    A reading that has left a file out must delete nothing: that file may succeed a deleted one.
    """
    before = {} if saved is None else saved.children
    deleted = [] if update.implicit else [name for name in before if name not in update.children]
    postponed = []
    for name, node in update.children.items():
        if node.is_dir:
            postponed += postpone_deletions(node, before.get(name), applies, path + b"/" + name)
        elif node.mode == GONE.mode or node.is_whiteout:
            deleted.append(name)
    for name in deleted:
        if applies(path + b"/" + name):
            postponed.append(path + b"/" + name)
            update.children.pop(name, None)
            if not update.implicit and name in before:
                update.children[name] = before[name]
    return postponed


def stacked(changes: Node, earlier: Node | None, images: Sequence[IndexReader]) -> Node:
    """One layer that does to these images what an earlier layer and then the changes did.

    It can be stored and mounted: it has whiteouts, and no opaque directories.
    """
    return _stacked(changes, earlier, [(image, image.root_nid) for image in images])


def _stacked(changes: Node, earlier: Node | None, below: _Below) -> Node:
    children = dict(earlier.children) if earlier is not None else {}
    if changes.opaque:
        children = {name: whiteout() for image, nid in below for name, *_ in image.readdir(nid)}
    for name, node in changes.children.items():
        found = [(image, at) for image, nid in below if (at := image.lookup(nid, name)) is not None]
        if node.is_dir:
            inside = [(image, nid) for image, nid in found if stat.S_ISDIR(image.stat(nid).mode)]
            children[name] = _stacked(node, children.get(name), inside)
        elif found or not node.is_whiteout:
            children[name] = node
        else:
            children.pop(name, None)
    return changes.replace(children=children, opaque=False)
