"""One version of a volume below a writable layer, and what its container has seen of the volume."""

from __future__ import annotations

import os
import stat
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.fs import ImageStore, Node, RootFS, Tree
from hostd.fs.following.steps import Step, update_of
from hostd.fs.mounts.hard_links import without_joined_links
from hostd.fs.ownership import restore_owners
from hostd.fs.saving.layer_record import LayerRecord
from hostd.fs.saving.merging import own_changes
from hostd.fs.saving.overlay import METACOPY, LowerLayers, stubs_of
from hostd.fs.saving.reader import ChangeReader
from hostd.fs.saving.small_files import O_FILE
from hostd.fs.saving.source_sync import SourceSync
from hostd.fs.saving.updates import changes_of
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
        told = self.committed.told
        return view_of(self._images, self.image, *([] if told.implicit else [told])).tree

    def read(
        self, *, is_background: bool = False, is_dry: bool = False, allows_partial: bool = False
    ) -> Reading | None:
        """Read the writable layer. ``confirm`` must follow once its changes are committed."""
        told = self.committed.told
        self.reader.allows_partial = allows_partial
        update = self.reader.read(told, is_background=is_background, is_dry=is_dry)
        if update is None or (told.implicit and not update.children):
            return None
        seen = self.seen()
        if self.root.owner is not None:
            restore_owners(update, seen.lookup)
        layer = without_joined_links(changes_of(told, update), seen, self._images, self.image)
        return Reading(update, seen, own_changes(seen.root, layer))

    def confirm(self, reading: Reading | None, version: int) -> None:
        """Note that a reading is committed, and which version the container has, or -1 for none."""
        self.reader.confirm()
        if reading is not None:
            self.committed.advance(reading.update, version)
        if not self.committed.is_noted:
            self.committed.renew_note()

    def note_steps(self, steps: Sequence[Step]) -> None:
        """Note that changes of other writers have been put into the writable layer."""
        if steps:
            self.committed.advance(update_of(steps, self.seen(), Tree(self.committed.told)), -1)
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
