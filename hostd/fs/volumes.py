"""Volumes as trees: what a container changed, and changes that clients ask for.

A version of a volume is an image that holds files only. A container sees it below a writable layer
of its own; a commit reads that layer while the container may go on writing, leaves out what earlier
commits of this container have told already, and puts the rest over the newest version. So the last
writer wins file by file, and who does not write a file does not bring an old one back.
"""

from __future__ import annotations

import bisect
import functools
import hashlib
import itertools
import os
import stat
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from hostd.errors import AlreadyExistsError, InvalidError, NotFoundError, ResourceExhaustedError
from hostd.fs.tree import (
    Node,
    Tree,
    check_depth,
    directory,
    facts_of,
    nodes_in,
    place,
    split,
    whiteout,
)
from hostd.shared.file_names import has_escapes, spell, unspell
from hostd.shared.limits import TREE_DEPTH_MAX, VOLUME_NAMES_MAX

ROOT_MODE: Final = 0o777
"""Of an empty volume: containers run as any user."""


def empty_volume() -> Tree:
    """The first version of every volume."""
    return Tree(directory(ROOT_MODE))


# --- what a container changed ---------------------------------------------------------------------


def changes_between(before: Node | None, after: Node) -> Node | None:
    """What a layer has that an earlier state of it had not, as a layer; None: nothing."""
    if before is None or not (before.is_dir and after.is_dir):
        return None if before is not None and facts_of(before) == facts_of(after) else after
    if after.opaque and not before.opaque:
        return after
    children = {}
    for name, node in after.children.items():
        changed = changes_between(before.children.get(name), node)
        if changed is not None:
            children[name] = changed
    for name, node in before.children.items():
        # What lay in the layer only leaves no mark there when it is deleted.
        if name not in after.children and not node.is_whiteout:
            children[name] = whiteout()
    if not children and facts_of(before)[1:] == facts_of(after)[1:]:
        return None
    return after.replace(children=children, opaque=False)


def flattened(layer: Node) -> list[tuple[int, bytes, Node]]:
    """A layer as rows that can be stored: row of the parent, name, node without its children."""
    rows = [(0, b"", layer)]
    for number, (parent, name, node) in enumerate(rows):  # It grows meanwhile.
        if node.is_dir:
            rows.extend((number, *child) for child in node.children.items())
            rows[number] = parent, name, node.replace(children={}, packed=None)
    return rows


def unflattened(rows: Sequence[tuple[int, bytes, Node]]) -> Node:
    """Undo ``flattened``; the nodes become the layer's."""
    for parent, name, node in rows[1:]:
        rows[parent][2].children[name] = node
    return rows[0][2]


# --- what clients ask for -------------------------------------------------------------------------


class FileFacts(msgspec.Struct, frozen=True, kw_only=True):
    """A name in a volume."""

    path: str
    """Relative to the volume."""
    type: str
    """``file``, ``directory``, ``symlink`` or ``other``."""
    size_bytes: int
    mtime_ns: int
    mode: int
    target: str = ""
    """Of a link."""
    tag: str = ""


_TYPES: Final = {stat.S_IFREG: "file", stat.S_IFDIR: "directory", stat.S_IFLNK: "symlink"}


def _given(path: str) -> bytes:
    """A path as clients spell it (``file_names.py``), from the volume's root on.

    Raises:
        InvalidError: it has ``..``, which could only name something else than its writer meant.
    """
    if ".." in path.split("/") or "\0" in path:
        raise InvalidError(
            f"{path[:80]!r} is no path in a volume", hint="paths begin at its root and have no '..'"
        )
    return unspell(path)


def _to_read(tree: Tree, path: str) -> bytes:
    """Return the path that a reader means, who may give a name with backslashes as it is."""
    given = _given(path)
    if (
        has_escapes(path)
        and tree.lookup(tree.resolve(given)) is None
        and tree.lookup(given) is None
    ):
        return path.encode()
    return given


def find(tree: Tree, path: str) -> Node:
    """The node at a path; links on the way are followed inside the volume.

    Raises:
        NotFoundError: nothing is there.
        InvalidError: the path goes up.
    """
    node = tree.lookup(tree.resolve(_to_read(tree, path)))
    if node is None:
        raise NotFoundError(f"volume has no {path!r}", path=path)
    return node


def listing(tree: Tree, path: str, *, recursive: bool, after: str = "") -> Iterator[FileFacts]:
    """What lies in a directory, by name; a file gives itself.

    Args:
        after: the last path of an earlier part of the same listing, which this one continues.
    """
    node = find(tree, path)
    at = tree.resolve(_to_read(tree, path)).strip(b"/")
    if not node.is_dir:
        yield _described(at, node)
        return
    *resumed_in, last = unspell(after).split(b"/")
    stack = [(split(at), node)]
    while stack:
        above, parent = stack.pop()
        prefix, names = b"".join(name + b"/" for name in above), sorted(parent.children)
        # Directories are visited in the order of their lists of names.
        if above >= resumed_in:
            first = bisect.bisect_right(names, last) if above == resumed_in else 0
            for name in itertools.islice(names, first, None):
                yield _described(prefix + name, parent.children[name])
        if recursive:
            wanted = resumed_in[: len(above) + 1]
            below = (name for name in reversed(names) if [*above, name] >= wanted)
            nodes = (([*above, name], parent.children[name]) for name in below)
            stack.extend(each for each in nodes if each[1].is_dir)


def files_at(tree: Tree, path: str) -> Iterator[FileFacts]:
    """Yield the file or link at a path, or all that lies below a directory."""
    node = tree.lookup(inside := _to_read(tree, path))
    if node is not None and not node.is_dir:
        yield _described(inside, node)
    else:
        yield from listing(tree, path, recursive=True)


def regular_files(tree: Tree, paths: Iterable[str]) -> Iterator[tuple[FileFacts, Node]]:
    """Yield those of these paths that are regular files, as ``listing`` names them."""
    for path in dict.fromkeys(paths):
        inside = _given(path)
        node = tree.lookup(inside)
        if node is not None and stat.S_ISREG(node.mode):
            yield _described(inside, node), node


def content_tag(node: Node) -> str:
    """Return a short text that changes with a file's content, even if its size and time do not."""
    return (node.digest or hashlib.sha256(node.inline or b"").hexdigest())[-16:]


def _described(path: bytes, node: Node) -> FileFacts:
    return FileFacts(
        path=spell(path),
        type=_TYPES.get(stat.S_IFMT(node.mode), "other"),
        size_bytes=0 if node.is_dir else node.size,
        mtime_ns=node.mtime_ns,
        mode=stat.S_IMODE(node.mode),
        target=spell(node.target),
        tag=content_tag(node) if stat.S_ISREG(node.mode) else "",
    )


def with_files(
    tree: Tree,
    files: Iterable[tuple[str, Node]],
    *,
    force: bool,
    now_ns: int,
    skips_equal: bool = False,
) -> Node:
    """The layer that puts these files into a tree; directories on the way are made.

    With ``skips_equal``, a file that differs from the tree's only in its time is left as it is.
    A file is written through a link at its path, unless the link's target gets content of its own.

    Raises:
        AlreadyExistsError: a file is there already, and ``force`` is not set.
        InvalidError: a path goes up, or leads through a file.
    """
    layer = directory(implicit=True)
    latest: bytes | None = None
    """The directory of the file before, as it was given. Most files lie beside that one."""
    old_names: dict[bytes, Node] = {}
    new_names: dict[bytes, Node] = {}
    files = list(files)
    named = functools.cache(lambda: {_unfollowed(tree, _given(path)) for path, _ in files})
    for path, node in files:
        above, _, name = (given := _given(path)).rpartition(b"/")
        is_plain = name not in (b"", b".") and not node.is_dir
        if above == latest and is_plain and name not in old_names:
            new_names[name] = node
            continue
        latest, inside = None, _unfollowed(tree, given)
        if _is_link(there := tree.lookup(inside)) and not _is_link(node):
            followed = tree.resolve(inside)
            inside = followed if node.is_dir or followed not in named() else inside
            there = tree.lookup(inside)
        if skips_equal and there is not None and facts_of(there)[1:] == facts_of(node)[1:]:
            continue
        if there is not None:
            _check_replaceable(path, there, node, force=force)
        check_depth(inside, node)
        _check_way(tree, inside)
        place(layer, inside, node)
        parent = tree.resolve(above)
        if is_plain and (new := Tree(layer).lookup(parent)) is not None and new.is_dir:
            old = tree.lookup(parent)
            latest, new_names, old_names = above, new.children, old.children if old else {}
    return _timed(layer, now_ns)


def _is_link(node: Node | None) -> bool:
    return node is not None and stat.S_ISLNK(node.mode)


def _unfollowed(tree: Tree, path: bytes) -> bytes:
    """Return a path with the links on its way resolved, but not one at its end."""
    above, _, name = path.rpartition(b"/")
    return tree.resolve(above).rstrip(b"/") + b"/" + name


def _check_replaceable(path: str, there: Node, node: Node, *, force: bool) -> None:
    if not (there.is_dir and node.is_dir) and not force:
        raise AlreadyExistsError(
            f"volume has {path!r} already", hint="force=True (put --force) replaces files"
        )
    if there.is_dir and not node.is_dir:
        raise InvalidError(
            f"volume has a directory at {path!r}, expected a file or nothing",
            hint="hostctl volume rm -r removes it",
        )


def with_tree(
    tree: Tree,
    files: Iterable[tuple[str, Node]],
    *,
    top: str,
    force: bool,
    now_ns: int,
    skips_equal: bool = False,
) -> Node:
    """Return the layer that copies a client's directory to ``top``. Raises as ``with_files``.

    No link below ``top`` is followed. A directory that exists keeps its owner, and without
    ``force`` its mode. The volume's root stays as it is.
    """
    layer, base = directory(implicit=True), split(tree.resolve(_given(top)))
    latest: list[bytes] | None = None
    old_names: dict[bytes, Node] = {}
    new_names: dict[bytes, Node] = {}
    for path, node in files:
        if not (names := base + split(_given(path))):
            _check_replaceable("/", tree.root, node, force=force)
            continue
        if len(names) > TREE_DEPTH_MAX:
            check_depth(b"/".join(names), node)
        name = names.pop()
        if names != latest:
            latest, (old_names, new_names) = names, _contents_at(tree, layer, names, now_ns)
        if (there := old_names.get(name)) is not None:
            if not (skips_equal and facts_of(there)[1:] == facts_of(node)[1:]):
                _check_replaceable(spell(b"/".join([*names, name])), there, node, force=force)
            if there.is_dir:
                mode = node.mode if force else there.mode
                node = node.replace(uid=there.uid, gid=there.gid, xattrs=there.xattrs, mode=mode)
        if node.is_dir:  # The caller's node stays empty, since a commit may be tried again.
            node = node.replace(children=dict(new_names.get(name, node).children))
        new_names[name] = node
    return layer


def _contents_at(
    tree: Tree, layer: Node, names: Sequence[bytes], now_ns: int
) -> tuple[dict[bytes, Node], dict[bytes, Node]]:
    """Return a directory's children in the tree and in the layer, to which it is added."""
    old_names, new_names = tree.root.children, layer.children
    for name in names:
        old = old_names.get(name)
        if (met := new_names.get(name, old)) is not None and not met.is_dir:
            raise InvalidError(f"{spell(b'/'.join(names))!r} leads through a file of the volume")
        new = new_names.setdefault(name, directory(implicit=True, mtime_ns=now_ns))
        old_names, new_names = old.children if old else {}, new.children
    return old_names, new_names


def _check_way(tree: Tree, path: bytes) -> None:
    node: Node | None = tree.root
    for name in split(path)[:-1]:
        node = node.children.get(name) if node is not None else None
        if node is not None and not node.is_dir:
            raise InvalidError(f"{spell(path)!r} leads through a file of the volume")


def _timed(node: Node, now_ns: int) -> Node:
    """Give the time of the change to the directories that were made on the way, in place."""
    for name, child in node.children.items():
        if child.is_dir:
            node.children[name] = _timed(child, now_ns)
    return node.replace(children=node.children, mtime_ns=node.mtime_ns or now_ns)


def removable_names(path: str) -> list[bytes]:
    """Return the parts of a path. Raises InvalidError for the root, and for a path that goes up."""
    names = split(_given(path))
    if not names:
        raise InvalidError(
            "the root of a volume cannot be removed",
            hint="remove what it holds by name, or delete the volume",
        )
    return names


def without(tree: Tree, path: str, *, recursive: bool) -> Node:
    """The layer that removes this file or directory from a tree.

    Raises:
        NotFoundError: nothing is there.
        InvalidError: it is the root, or a directory with files and ``recursive`` is not set.
    """
    names = removable_names(path)
    above = tree.resolve(b"/" + b"/".join(names[:-1]))
    inside = above.rstrip(b"/") + b"/" + names[-1]
    node = tree.lookup(inside)
    if node is None:
        raise NotFoundError(f"volume has no {path!r}", path=path)
    if not recursive and node.children:
        raise InvalidError(f"{path!r} is a directory with files", hint="recursive=True removes it")
    layer = directory(implicit=True)
    place(layer, inside, whiteout())
    return layer


class LargeCopyError(Exception):
    """A copy has more names than its caller wants to hold in memory."""


def with_copies(
    tree: Tree,
    sources: Sequence[str],
    target: str,
    *,
    recursive: bool,
    now_ns: int,
    entries: int = 0,
    names_max: int = VOLUME_NAMES_MAX,
    origin: Tree | None = None,
) -> Node:
    """The layer with copies of these files, in the way of ``cp``: into a directory, or as a name.

    Args:
        entries: the number of names that the tree has.
        origin: the tree that has the sources, if that is another one.

    Raises:
        NotFoundError: a source is not there, or several go to what is no directory.
        InvalidError: a path goes up; or a source is a directory, and ``recursive`` is not set.
        ResourceExhaustedError: the volume would have too many names.
        LargeCopyError: the layer would have more than ``names_max`` names.
    """
    there = tree.lookup(tree.resolve(_given(target)))
    is_into = target.endswith("/") or (there is not None and there.is_dir)
    if len(sources) > 1 and not is_into:
        raise NotFoundError(f"volume has no directory {target!r} to copy into", path=target)
    added, origin = 0, tree if origin is None else origin
    for source, times in Counter(sources).items():
        added += times * sum(1 for _ in nodes_in(find(origin, source)))
        check_names_fit(entries, added)
    if added > names_max:
        raise LargeCopyError
    copies = []
    for source in sources:
        node = find(origin, source)
        if node.is_dir and not recursive:
            raise InvalidError(f"{source!r} is a directory", hint="recursive=True copies it")
        name = os.path.basename(source.rstrip("/"))
        copies.append((os.path.join(target, name) if is_into else target, _copy(node)))
    return with_files(tree, copies, force=True, now_ns=now_ns)


def check_names_fit(entries: int, added: int) -> None:
    """Raise ResourceExhaustedError unless a volume with so many names has room for more."""
    if entries + added > VOLUME_NAMES_MAX:
        raise ResourceExhaustedError(
            f"the volume has {entries:,} files and directories, and uploads and copies may fill it"
            f" with {VOLUME_NAMES_MAX:,} at most",
            hint="pack small files into archives, or divide them among several volumes",
        )


def _copy(node: Node) -> Node:
    """A directory's node may stand in one place only, and a copy is no hard link."""
    return node.replace(children={name: _copy(child) for name, child in node.children.items()})
