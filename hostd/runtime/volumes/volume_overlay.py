"""One version of a volume below a writable layer, and what its container has seen of the volume."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial

from hostd.fs import ImageStore, Node, RootFS, Tree
from hostd.fs.following.steps import Step, update_of
from hostd.fs.mounts.hard_links import without_joined_links
from hostd.fs.ownership import restore_owners
from hostd.fs.saving.file_reader import has_content
from hostd.fs.saving.git_index import have_same_entries
from hostd.fs.saving.layer_record import LayerRecord
from hostd.fs.saving.merging import Collision, Merge, changes_in, files_in, own_changes, write_key
from hostd.fs.saving.overlay import METACOPY, LowerLayers, stubs_of
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.small_files import O_FILE
from hostd.fs.saving.source_sync import SourceSync
from hostd.fs.saving.updates import changes_of
from hostd.fs.tree import split, whiteout
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.runtime import syscalls
from hostd.runtime.oci import rootfs
from hostd.runtime.volumes.committed import Committed


@dataclass(frozen=True, slots=True)
class Reading:
    """What has happened in a writable layer since its last commit."""

    update: Node
    seen: Tree
    own: Node | None
    """The changes to ``seen``. None: files were only opened, or came from other writers."""
    offered: frozenset[bytes] = frozenset()
    is_same_index: Callable[[Node | None, Node | None], bool] = lambda *_: False
    """``Merge`` explains these two fields."""

    def merge(self, *, is_cache: bool = False) -> Merge:
        """Return the edit that commits the changes, of which there must be some."""
        assert self.own is not None
        return Merge(self.own, self.seen.root, self.offered, is_cache, self.is_same_index)


class VolumeOverlay:
    """A mounted overlay. Its methods block, and are not for several threads at once."""

    def __init__(
        self, images: ImageStore, root: RootFS, image: ImageId, committed: Committed
    ) -> None:
        """``image`` is the version below the writable layer."""
        self.root, self.image, self.committed = root, image, committed
        self.reader = ChangeReader(
            root.upper,
            images.cas,
            lower=self.lower,
            mounted_at=root.path,
            is_mounted=root.is_mounted,
            may_watch=True,
        )
        self._images = images

    def lower(self) -> LowerLayers:
        """Return what lies below the writable layer."""
        has_stubs = stubs_of(self.root.upper).is_dir()
        return LowerLayers(lambda: [view_of(self._images, self.image).tree], has_stubs=has_stubs)

    def seen(self) -> Tree:
        """Return the files that the container has, without its uncommitted changes."""
        shown = self._shown()
        if not (undecided := self.committed.undecided):
            return shown
        layer = _bare(shown.root)
        for path, node in undecided.items():
            parent, above, (*names, last) = layer, b"", split(path)
            for name in names:
                above += b"/" + name
                there = shown.lookup(above)
                there = there if there is not None and there.is_dir else shown.root
                parent = parent.children.setdefault(name, _bare(there))
            parent.children[last] = node or whiteout()
        return self._shown(layer)

    def _shown(self, *layers: Node) -> Tree:
        """Return the files as the last commit found them, with further layers."""
        told = self.committed.told
        return view_of(self._images, self.image, *([] if told.implicit else [told]), *layers).tree

    def read(
        self, *, is_background: bool = False, is_dry: bool = False, allows_partial: bool = False
    ) -> Reading | None:
        """Read the writable layer. ``confirm`` must follow once its changes are committed."""
        told, undecided = self.committed.told, self.committed.undecided
        self.reader.allows_partial = allows_partial
        if undecided and not self._has_undecided_content():
            self.reader.forget_lost_content(told)  # Somebody has discarded the kept copy.
        update = self.reader.read(told, is_background=is_background, is_dry=is_dry)
        if update is None and undecided:
            update = _bare(told).replace(implicit=True)
        if update is None or (told.implicit and not update.children):
            return None
        seen = self.seen()
        if self.root.owner is not None:
            restore_owners(update, seen.lookup)
        layer = without_joined_links(changes_of(told, update), seen, self._images, self.image)
        if undecided:
            layer = _with_paths(layer, self._shown(layer).root, map(split, undecided))
        if (own := own_changes(seen.root, layer)) is None or is_dry:
            return Reading(update, seen, own)
        keys = (write_key(*each) for each in changes_in(own))
        is_same_index = partial(have_same_entries, self._images.cas)
        return Reading(update, seen, own, self.committed.offer(keys), is_same_index)

    def _has_undecided_content(self) -> bool:
        nodes = filter(None, map(Tree(self.committed.told).lookup, self.committed.undecided))
        return all(has_content(self._images.cas, e) for node in nodes for _, e in files_in(node))

    def confirm(
        self, reading: Reading | None, version: int, undecided: Sequence[Collision] = ()
    ) -> None:
        """Note that a reading is committed, and which version the container has, or -1 for none.

        Args:
            undecided: the next reading has these changes again.
        """
        self.reader.confirm()
        if reading is not None:
            self.committed.undecided = {
                each.path: each.seen and _in_memory(each.seen) for each in undecided
            }
            self.committed.advance(reading.update, version)
        if not self.committed.is_noted:
            self.committed.renew_note()
        self.committed.forget_offers()

    def note_steps(self, steps: Sequence[Step]) -> None:
        """Note that changes of other writers have been put into the writable layer."""
        if steps:
            self.committed.advance(update_of(steps, self.seen(), Tree(self.committed.told)), -1)
            for step in steps:  # The container has undone its change there.
                self.committed.undecided.pop(step.path, None)
            self.reader.forget(e.path for e in steps if not (e.old and e.new and e.new.is_dir))
            # After a power cut, a torn copy that the note names would pass for a new change.
            if LayerRecord(self.root.upper).exists():
                self._sync_copies(steps)
            self.committed.renew_note()

    def _sync_copies(self, steps: Sequence[Step]) -> None:
        sync = SourceSync()
        with rootfs.opened(self.root.upper) as top:
            for step in steps:
                node = step.new
                if node is None or not stat.S_ISREG(node.mode):
                    continue
                try:
                    fd = syscalls.open_in_root(top, os.fsdecode(step.path), O_FILE)
                except OSError:  # The container has moved or deleted it meanwhile.
                    continue
                try:
                    if stat.S_ISREG(os.fstat(fd).st_mode) and METACOPY not in os.listxattr(fd):
                        sync.add(fd)
                finally:
                    os.close(fd)
        sync.finish(self.root.upper)


def _with_paths(layer: Node, shown: Node, paths: Iterable[Sequence[bytes]]) -> Node:
    """Return a layer that also has what a directory shows at some paths below it."""
    below: dict[bytes, list[Sequence[bytes]]] = {}
    for first, *rest in paths:
        below.setdefault(first, []).append(rest)
    children = dict(layer.children)
    for name, inner in below.items():
        node = shown.children.get(name)
        if node is not None and node.is_dir and all(inner):
            children[name] = _with_paths(children.get(name) or _bare(node), node, inner)
        elif node is None or node.is_dir or name not in children:
            children[name] = whiteout() if node is None else _in_memory(node)
    return layer.replace(children=children)


def _bare(directory: Node) -> Node:
    return directory.replace(children={}, packed=None, opaque=False, implicit=False)


def _in_memory(node: Node) -> Node:
    """Return a node of a view as one of a layer, which hides whatever lies below it."""
    if not node.is_dir:
        return node
    children = {name: _in_memory(each) for name, each in node.children.items()}
    return node.replace(children=children, packed=None, opaque=True, implicit=False)
