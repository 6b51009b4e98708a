"""Changes the layers of a job: by what was mended in ``job open``, and by new code.

A mended path belongs to the task's files if the task has written it, or it lies in a
directory that the task has made, or in ``$HOSTD_OUTPUT``. All else is code, installed packages
included: every task of an array gets it, and a replay begins with it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from hostd.fs import ImageStore
from hostd.fs.saving.updates import stacked
from hostd.fs.tree import Node, Tree, directory, split
from hostd.ids import ImageId
from hostd.model import ImageConfig

OUTPUT_IN_WORKSPACE = "/hostd-output"
"""A job has ``$HOSTD_OUTPUT`` below ``/run``, which a workspace does not save."""
_OUTPUT_NAME = OUTPUT_IN_WORKSPACE[1:].encode()
_OF_WORKSPACE = frozenset((b"/etc/passwd", b"/etc/passwd-", b"/home", b"/root/.cache"))
"""What a workspace changes for its own sake."""


class Mend(NamedTuple):
    """Two layers of changes; None where there are none."""

    code: Node | None
    files: Node | None


class Places(NamedTuple):
    """The working directory and ``$HOSTD_OUTPUT``, with the owner of the job's files."""

    directory: bytes
    output: bytes
    uid: int
    gid: int


def sort_changes(changes: Node, code: Node, files: Node, places: Places) -> Mend:
    """Divide a layer of changes, given the roots of the code's layer and of the task's files."""
    rest = _without(changes, [_OUTPUT_NAME])
    if (output := changes.children.get(_OUTPUT_NAME)) is not None and output.is_dir:
        rest = _with(rest, split(places.output), output, code)
    return _sorted(rest, code, files, b"", places)


def for_workspace(root: Node, output: bytes) -> Node:
    """Return a job's layer with ``$HOSTD_OUTPUT`` where a workspace has it."""
    found = Tree(root).lookup(output) or directory(0o777)
    return _with(_without(root, split(output)), [_OUTPUT_NAME], found, None)


def _sorted(node: Node, code: Node | None, files: Node | None, path: bytes, places: Places) -> Mend:
    is_inside = _is_below(path, places.directory)
    if path in _OF_WORKSPACE and not (is_inside or _is_below(places.directory, path)):
        return Mend(None, None)
    if is_inside and path.endswith(b"/__pycache__"):
        return Mend(None, None)  # Python checks these against their sources.
    is_written = files is not None and not (node.is_dir and code is not None)
    if _is_below(path, places.output) or (is_inside and is_written):
        return Mend(None, _owned(node, places))
    if not (node.is_dir and node.children):
        if not _counts(node, code, is_inside):
            return Mend(None, None)
        return Mend(_owned(node, places) if is_inside else node, None)
    parts = {
        name: _sorted(child, _child(code, name), _child(files, name), path + b"/" + name, places)
        for name, child in node.children.items()
    }
    top = node.replace(uid=places.uid, gid=places.gid) if is_inside else node
    to_code = {name: each.code for name, each in parts.items() if each.code is not None}
    to_files = {name: each.files for name, each in parts.items() if each.files is not None}
    return Mend(*(top.replace(children=each) if each else None for each in (to_code, to_files)))


def _counts(node: Node, code: Node | None, is_inside: bool) -> bool:
    """Empty directories outside the working directory are what mount points leave behind."""
    return not node.is_dir or (is_inside and code is None)


def _child(node: Node | None, name: bytes) -> Node | None:
    return node and node.children.get(name)


def _is_below(path: bytes, top: bytes) -> bool:
    names, above = split(path), split(top)
    return len(names) > len(above) and names[: len(above)] == above


def _owned(node: Node, places: Places) -> Node:
    """A workspace runs as root, but the image's user must be able to write the job's files."""
    if node.is_whiteout:
        return node
    children = {name: _owned(child, places) for name, child in node.children.items()}
    return node.replace(uid=places.uid, gid=places.gid, children=children)


def with_new_code(images: ImageStore, layers: Sequence[ImageId], top: bytes) -> ImageId:
    """Store a job's top layer with the working directory of another one. Blocks.

    What it has elsewhere stays, such as packages that were installed in ``job open``.

    Args:
        layers: the present top layer, the one with the new code, and the image.
        top: the working directory.
    """
    old, new, image = layers
    rest = _without(images.tree(old).root, split(top))
    root = stacked(images.tree(new).root, rest, [images.open_index(image)])
    return images.save(Tree(root), ImageConfig())


def _without(node: Node, names: Sequence[bytes]) -> Node:
    children = dict(node.children)
    if names and (child := children.pop(names[0], None)) is not None and names[1:]:
        children[names[0]] = _without(child, names[1:])
    return node.replace(children=children)


def _with(parent: Node, names: Sequence[bytes], node: Node, model: Node | None) -> Node:
    """Put a node below a directory. New directories on the way look like those of the model."""
    name, *rest = names
    if rest:
        like = _child(model, name)
        inner = parent.children.get(name) or (like or directory()).replace(children={})
        node = _with(inner, rest, node, like)
    return parent.replace(children={**parent.children, name: node})
