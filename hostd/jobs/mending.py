"""Changes the layers of a job: by what was mended in ``job open``, and by new code.

A mended path belongs to the task's files if the task has written it, or it lies in a
directory that the task has made, or in ``$HOSTD_OUTPUT``. So does a new file in the working
directory that is no source file, since a trial run may have left it. All else is code, installed
packages included: every task of an array gets it, and a replay begins with it.

In the rest of the home, the task's files are those that it has written, and new data directly in
the home or in ``~/.cache``, such as a renamed checkpoint. Elsewhere, they are the files that it has
written and all that lies in a directory that it has made.
"""

from __future__ import annotations

import stat
from collections.abc import Iterable, Iterator, Sequence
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
_SOURCE_SUFFIXES = tuple(
    b".py .pyx .pyi .ipynb .sh .bash .sbatch .r .jl .m .lua .pl .js .ts .rs .go .java .sql .smk .nf"
    b" .c .cc .cpp .cu .cuh .h .hpp .f90 .so /makefile /snakefile".split()
)
_SETTINGS_SUFFIXES = (b".yaml", b".yml", b".toml", b".cfg", b".ini", b".gin")
"""These are code only beside other code: many programs write their settings among their results."""
_PACKAGE_MARKS = frozenset(
    (
        b"__init__.py",
        b"pyvenv.cfg",
        b"conda-meta",
        b"PKG-INFO",
        b"METADATA",
        b"pyproject.toml",
        b"setup.py",
    )
)
"""A new directory with one of these is code as a whole."""
OF_SESSIONS = (
    *(".bash_history", ".python_history", ".lesshst", ".viminfo", ".cache/hostd-nano"),
    *(".vscode-server", ".cursor-server", ".local/share/code-server", ".config/code-server"),
    *(".ipython", ".jupyter", ".local/share/jupyter/runtime", ".local/share/nano"),
)
"""Shells and editors write these to the home."""
NAMED_MAX = 8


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
    as_code: frozenset[bytes] = frozenset()
    """The person has said that these new files and directories are code."""
    home: bytes = b""
    """The task's home, if what it writes there is saved."""
    image: Tree | None = None


def sort_changes(changes: Node, code: Node, files: Node, places: Places) -> Mend:
    """Divide a layer of changes, given the roots of the code's layer and of the task's files."""
    rest = _without(changes, [_OUTPUT_NAME])
    if (output := changes.children.get(_OUTPUT_NAME)) is not None and output.is_dir:
        rest = with_node(rest, split(places.output), output, code)
    return _sorted(rest, code, files, b"", places, is_beside_code=True)


def only_below(root: Node, paths: Iterable[bytes]) -> Node:
    """Return a layer that has nothing but these directories."""
    kept = root.replace(children={})
    for path in paths:
        if not split(path):
            return root
        if (node := Tree(root).lookup(path)) is not None:
            kept = with_node(kept, split(path), node, root)
    return kept


def without_paths(root: Node, paths: Iterable[bytes]) -> Node:
    """Return changes without these paths, and without directories that held nothing else."""
    for path in paths:
        names = list(split(path))
        is_dropped = Tree(root).lookup(path) is not None
        while names and is_dropped:
            root = _without(root, names)
            names.pop()
            parent = Tree(root).lookup(b"/" + b"/".join(names))
            is_dropped = parent is not None and not parent.children
    return root


def split_by_layer(changes: Node, layer: Node) -> tuple[Node, Node]:
    """Divide changes into those of the paths that a layer has, and all others."""
    own: dict[bytes, Node] = {}
    others: dict[bytes, Node] = {}
    for name, node in changes.children.items():
        there = layer.children.get(name)
        if there is None:
            others[name] = node
        elif node.is_dir and there.is_dir:
            own[name], others[name] = split_by_layer(node, there)
        else:
            own[name] = node
    return changes.replace(children=own), changes.replace(children=others)


def for_workspace(root: Node, output: bytes) -> Node:
    """Return a job's layer with ``$HOSTD_OUTPUT`` where a workspace has it."""
    found = Tree(root).lookup(output) or directory(0o777)
    return with_node(_without(root, split(output)), [_OUTPUT_NAME], found, None)


def _sorted(
    node: Node,
    code: Node | None,
    files: Node | None,
    path: bytes,
    places: Places,
    *,
    is_beside_code: bool,
) -> Mend:
    is_inside = _is_below(path, places.directory)
    is_on_the_way = _is_below(places.directory + b"/x", path) or _is_below(
        places.home + b"/x", path
    )
    is_in_home = bool(places.home) and _is_below(path, places.home)
    if path in _OF_WORKSPACE and not (is_inside or is_in_home or is_on_the_way):
        return Mend(None, None)
    if (is_inside or is_in_home) and path.endswith(b"/__pycache__"):
        return Mend(None, None)  # Python checks these against their sources.
    is_beside_directory = is_in_home and not (is_inside or is_on_the_way)
    if is_beside_directory and _is_data_in_home(node, code, files, path, places):
        return Mend(None, _owned(node, places))
    is_written = files is not None and not (node.is_dir and code is not None)
    is_elsewhere = not (is_inside or is_in_home or is_on_the_way or path == b"")
    if is_elsewhere and is_written and not (path + b"/").startswith(b"/run/"):
        is_in_image = places.image is not None and places.image.lookup(path) is not None
        if not (node.is_dir and is_in_image):
            return Mend(None, _owned(node, places))
    if _is_below(path, places.output) or (is_inside and is_written):
        return Mend(None, _owned(node, places))
    if is_inside and code is None and not node.is_whiteout:
        if path in places.as_code or is_source(node, path, is_beside_code=is_beside_code):
            return Mend(_owned(node, places), None)
        if not node.is_dir:
            return Mend(None, _owned(node, places))
    if not (node.is_dir and node.children):
        if not _counts(node, code, is_inside):
            return Mend(None, None)
        return Mend(_owned(node, places) if is_inside else node, None)
    parts = {
        name: _sorted(
            child,
            _child(code, name),
            _child(files, name),
            path + b"/" + name,
            places,
            is_beside_code=code is not None,
        )
        for name, child in node.children.items()
    }
    top = node.replace(uid=places.uid, gid=places.gid) if is_inside else node
    to_code = {name: each.code for name, each in parts.items() if each.code is not None}
    to_files = {name: each.files for name, each in parts.items() if each.files is not None}
    return Mend(*(top.replace(children=each) if each else None for each in (to_code, to_files)))


def _is_data_in_home(
    node: Node, code: Node | None, files: Node | None, path: bytes, places: Places
) -> bool:
    """Return whether a change in the home, outside the working directory, is the task's own."""
    is_in_image = places.image is not None and places.image.lookup(path) is not None
    was_submitted = code is not None or is_in_image
    if node.is_dir and (was_submitted or path == places.home + b"/.local"):
        return False  # Its entries are sorted one by one, since packages may be among them.
    if files is not None:
        return True
    if was_submitted or path in places.as_code or (node.is_dir and not node.children):
        return False
    is_at_top = path.rpartition(b"/")[0] in (places.home, places.home + b"/.cache")
    return is_at_top and not is_source(node, path, is_beside_code=False)


def is_source(node: Node, path: bytes, *, is_beside_code: bool) -> bool:
    """Return whether a new file or directory looks like code, and not like a result."""
    if node.is_dir:
        return not _PACKAGE_MARKS.isdisjoint(node.children)
    if is_beside_code and path.endswith(_SETTINGS_SUFFIXES):
        return True
    is_program = stat.S_ISREG(node.mode) and bool(node.mode & stat.S_IXUSR)
    return is_program or path.lower().endswith(_SOURCE_SUFFIXES)


def named_changes(layer: Node, places: Places) -> str:
    """Name the first paths of some changes. Deep or full directories stand for their files."""

    def paths(node: Node, path: bytes) -> Iterator[bytes]:
        is_on_the_way = any(_is_below(top + b"/x", path) for top in places[:2])
        is_deep = not _is_below(path, places.directory) and path.count(b"/") >= 3
        if not node.children or (not is_on_the_way and (is_deep or len(node.children) > 3)):
            yield path + b"/" * node.is_dir
        else:
            for name, child in sorted(node.children.items()):
                yield from paths(child, path + b"/" + name)

    names = [
        path.removeprefix(places.directory + b"/").replace(places.output, b"$HOSTD_OUTPUT")
        for path in paths(layer, b"")
    ]
    names.sort(key=lambda name: name.startswith(b"/"))
    more = f" and {len(names) - NAMED_MAX:,} more" if names[NAMED_MAX:] else ""
    return b", ".join(names[:NAMED_MAX]).decode(errors="backslashreplace") + more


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


def with_node(parent: Node, names: Sequence[bytes], node: Node, model: Node | None) -> Node:
    """Put a node below a directory. New directories on the way look like those of the model."""
    name, *rest = names
    if rest:
        like = _child(model, name)
        inner = parent.children.get(name) or (like or directory()).replace(children={})
        node = with_node(inner, rest, node, like)
    return parent.replace(children={**parent.children, name: node})
