"""What changed between two trees, as a layer: images with a common base then share it."""

from __future__ import annotations

from collections.abc import Mapping

from hostd.fs import Node, Tree, whiteout
from hostd.fs.versions.scanned_tree import LinkedTree
from hostd.fs.versions.tree_changes import Path

_Links = Mapping[Node, frozenset[Path]]


def changes(below: LinkedTree, above: LinkedTree) -> LinkedTree | None:
    """The layer that makes ``above`` of ``below``: with whiteouts, and all names of a hard link or
    none. None: they are the same.
    """
    root = _changed(below.tree.root, above.tree.root, below.links, above.links)
    return None if root is None else LinkedTree(Tree(root), above.links)


def has_lost_content(layer: Node, final: Node | None) -> bool:
    """Return whether a layer holds a name or content that the finished image lacks in its place."""
    if layer.is_whiteout:
        return False
    if final is None or layer.is_dir != final.is_dir:
        return True
    if layer.is_dir:
        children = layer.children.items()
        return any(has_lost_content(child, final.children.get(name)) for name, child in children)
    return (layer.target, layer.digest, layer.inline) != (final.target, final.digest, final.inline)


def _changed(below: Node, above: Node, old: _Links, new: _Links) -> Node | None:
    """The directory with what is different in it; None: nothing is."""
    children: dict[bytes, Node] = {}
    for name, node in above.children.items():
        before = below.children.get(name)
        if before is None or before.is_dir != node.is_dir:
            children[name] = node
        elif node.is_dir:
            found = _changed(before, node, old, new)
            if found is not None:
                children[name] = found
        elif (node is not before or node in new) and _facts(node, new) != _facts(before, old):
            children[name] = node
    for name in below.children.keys() - above.children.keys():
        children[name] = whiteout()
    if not children and _facts(above, new) == _facts(below, old):
        return None
    return above.replace(children=children, packed=None)


def _facts(node: Node, links: _Links) -> tuple[object, ...]:
    attributes = (node.mode, node.uid, node.gid, node.mtime_ns, node.rdev, node.xattrs)
    content = (node.target, node.digest, node.inline)
    return (*attributes, *content, links.get(node))
