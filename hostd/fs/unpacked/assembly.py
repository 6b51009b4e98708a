"""The tasks of the pool that merge an image's layers and write its index. Each may be repeated.

A layer can be kept by itself, as an image. An image cannot hold a layer's marks (``fs/tree.py``),
so they are stored as an extended attribute.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, Literal, NamedTuple

from hostd.fs.erofs import write_index_to
from hostd.fs.index import IndexReader
from hostd.fs.tree import Node, Tree, merge_layer
from hostd.fs.unpacked.entries import read_listing, too_many_names, tree_of
from hostd.fs.versions.summary import FinalSummary, TreeSummary
from hostd.shared.limits import IMAGE_NAMES_MAX

_MARKS: Final = b"user.hostd.layer-marks"


class LayerFile(NamedTuple):
    """A file that describes a layer: a listing, or the index of an image or of a kept layer."""

    path: str
    form: Literal["listing", "image", "kept"]


class WrittenIndex(NamedTuple):
    """An index in a scratch file, with the sums that its manifest needs."""

    path: str
    summary: FinalSummary


def write_merged(layers: Sequence[LayerFile], outputs: Mapping[int, str]) -> list[WrittenIndex]:
    """Write the indexes of the lowest layers together. ``outputs`` has a path for each count."""
    tree = Tree()
    written = [write_tree(tree, outputs[0])] if 0 in outputs else []
    for count, layer in enumerate(layers, 1):
        tree = merge_layer(tree, read_layer(layer))
        if count in outputs:
            written.append(write_tree(tree, outputs[count]))
    return written


def write_kept(layer: LayerFile, output: str) -> WrittenIndex:
    """Write the index of one layer with its marks."""
    return write_tree(Tree(_mapped(read_layer(layer).root, _encode_marks)), output)


def read_layer(layer: LayerFile) -> Tree:
    """Return the tree that a file describes."""
    if layer.form == "listing":
        return tree_of(read_listing(layer.path), IMAGE_NAMES_MAX)
    tree = IndexReader(Path(layer.path)).to_tree()
    return Tree(_mapped(tree.root, _decode_marks)) if layer.form == "kept" else tree


def write_tree(tree: Tree, path: str) -> WrittenIndex:
    """Write the index of a tree. Raises InvalidError if it has too many names."""
    summary = FinalSummary(TreeSummary(tree))
    if summary.entries > IMAGE_NAMES_MAX:
        raise too_many_names(IMAGE_NAMES_MAX)
    with Path(path).open("wb") as out:
        write_index_to(tree, out)
    return WrittenIndex(path, summary)


def _mapped(node: Node, change: Callable[[Node], Node]) -> Node:
    """Apply a change to every directory. Files stay the same objects, and so stay hard links."""
    if not node.is_dir:
        return node
    children = {name: _mapped(child, change) for name, child in node.children.items()}
    return change(node.replace(children=children))


def _encode_marks(node: Node) -> Node:
    xattrs = {**node.xattrs, _MARKS: bytes((node.opaque, node.implicit))}
    return node.replace(xattrs=xattrs, opaque=False, implicit=False)


def _decode_marks(node: Node) -> Node:
    xattrs = dict(node.xattrs)
    opaque, implicit = map(bool, xattrs.pop(_MARKS))
    return node.replace(xattrs=xattrs, opaque=opaque, implicit=implicit)
