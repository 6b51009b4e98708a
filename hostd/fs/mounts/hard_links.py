"""Keeps the names of a hard link one file when a container changes it.

An overlay copies a lower file to the upper directory under the one name by which it is changed, so
the other names would keep the old content. The kernel's remedy, ``index=on``, needs file handles
and distinct UUIDs from all lower layers, which EROFS, FUSE and tmpfs do not all have.

So such a file is put into the upper directory before the overlay is mounted: as one metadata-only
copy with all of its names, which is what ``link`` leaves there. No data is copied or fetched.
"""

from __future__ import annotations

import errno
import os
import stat
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import lru_cache
from pathlib import Path
from typing import Final, NamedTuple

from hostd.fs.image import ImageStore
from hostd.fs.index import IndexReader
from hostd.fs.saving.merging import files_in
from hostd.fs.saving.overlay import METACOPY, REDIRECT
from hostd.fs.tree import Node, Tree, facts_of
from hostd.ids import ImageId

LINKS_MAX: Final = 2_000
"""Each start pays for each link, so none is joined if an image has more names beyond the first."""
PATH_BYTES_MAX: Final = 2_048
"""A path must fit into an extended attribute, and below the upper directory."""
IMAGES_CACHED: Final = 64

_Names = Sequence[bytes]


class LinkedFile(NamedTuple):
    """A regular file with several names."""

    node: Node
    paths: _Names


class HardLinks(NamedTuple):
    """What must be put into the upper directory above an image."""

    files: Sequence[LinkedFile] = ()
    directories: Sequence[tuple[bytes, Node]] = ()
    """The directories that lead to the files, each before those in it."""
    is_complete: bool = True
    """False: the image has hard links that are not among the files."""

    def write_to(self, upper: Path) -> None:
        """Make the files in an empty upper directory, whose overlay will need ``metacopy``."""
        top = os.fsencode(upper)
        for path, _ in self.directories:
            os.mkdir(top + path, 0o700)
        for node, (first, *others) in self.files:
            os.mknod(top + first, stat.S_IFREG | 0o600)
            os.truncate(top + first, node.size)
            os.setxattr(top + first, METACOPY, b"")
            os.setxattr(top + first, REDIRECT, first)
            for path in others:
                os.link(top + first, top + path)
            _set_attributes(top + first, node)
        # The directories come last: new names change their times, and inherit their default ACLs.
        for path, node in self.directories:
            _set_attributes(top + path, node)


def _set_attributes(path: bytes, node: Node) -> None:
    os.chown(path, node.uid, node.gid)  # It comes first, because it clears setuid bits.
    os.chmod(path, stat.S_IMODE(node.mode))
    for name, value in node.xattrs.items():
        try:
            os.setxattr(path, name, value)
        except OSError as error:
            if error.errno != errno.EOPNOTSUPP:  # The kernel's copy leaves those out too.
                raise
    os.utime(path, ns=(node.mtime_ns, node.mtime_ns))


class HardLinkFinder:
    """Finds the hard links of images. Its methods block, and any thread may call them."""

    def __init__(self, images: ImageStore) -> None:
        self._images = images
        self._paths_in = lru_cache(IMAGES_CACHED)(self._search)

    def find(self, mounted: ImageId, original: ImageId) -> HardLinks:
        """Return the hard links of a plain image, which may be a copy of ``original``.

        A patch holds no hard links, so one search serves all versions that share an index.
        """
        paths = self._paths_in(self._images.base_of(original))
        if not paths:
            return HardLinks(is_complete=paths is not None)
        index = self._images.open_index(mounted)
        names_of = defaultdict[int, list[bytes]](list)
        for path in paths:
            if (nid := index.resolve(path)) is not None:  # A patch may have removed a name.
                names_of[nid].append(path)
        files = [LinkedFile(index.node(nid), e) for nid, e in names_of.items() if len(e) > 1]
        return HardLinks(files, _directories_above(index, (p for e in files for p in e.paths)))

    def _search(self, image: ImageId) -> _Names | None:
        """Return all paths of the files with several names, or None if they cannot be joined."""
        if not (count := _link_count(self._images, image)):
            return ()
        if count > LINKS_MAX:
            return None
        index, paths = self._images.open_index(image), []
        for path, nid in index.walk():
            attributes = index.stat(nid)
            if attributes.nlink > 1 and stat.S_ISREG(attributes.mode):
                paths.append(path)
        return paths if all(len(each) <= PATH_BYTES_MAX for each in paths) else None


def _link_count(images: ImageStore, image: ImageId) -> int:
    """Return how many names of a plain image are not the first of their file."""
    return max(images.manifest(image).entries + 1 - images.open_index(image).inodes, 0)


def _directories_above(index: IndexReader, paths: Iterable[bytes]) -> list[tuple[bytes, Node]]:
    found: dict[bytes, Node] = {}
    for path in paths:
        above = os.path.dirname(path)
        while above != b"/" and above not in found:
            nid = index.resolve(above)
            assert nid is not None, above
            found[above] = index.node(nid)
            above = os.path.dirname(above)
    return sorted(found.items(), key=lambda each: each[0])


def without_joined_links(layer: Node, seen: Tree, images: ImageStore, version: ImageId) -> Node:
    """Return a layer in which the untouched hard links of the version below look like any file.

    ``own_changes`` takes each file with several names for a change, since it may have got a new
    one. With a node for each name, those that are as in ``seen`` are no part of a commit.
    """
    base = images.base_of(version)
    if not 0 < _link_count(images, base) <= LINKS_MAX:
        return layer
    below = images.open_index(base)
    paths_of = defaultdict[int, list[bytes]](list)
    nodes: dict[int, Node] = {}
    for path, node in files_in(layer):
        if stat.S_ISREG(node.mode):
            nodes[id(node)] = node
            paths_of[id(node)].append(path)
    untouched = {
        key
        for key, paths in paths_of.items()
        if len(paths) > 1 and _is_untouched(nodes[key], paths, seen, below)
    }

    def separated(node: Node) -> Node:
        if not node.is_dir:
            return node.replace() if id(node) in untouched else node
        return node.replace(children={name: separated(e) for name, e in node.children.items()})

    return separated(layer) if untouched else layer


def _is_untouched(node: Node, paths: _Names, seen: Tree, below: IndexReader) -> bool:
    nids = set(map(below.resolve, paths))
    if len(nids) > 1 or None in nids:
        return False
    befores = map(seen.lookup, paths)
    return all(each is not None and facts_of(each) == facts_of(node) for each in befores)
