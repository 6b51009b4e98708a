"""Keeps one mounted overlay up to date with its volume, at the cost of what others have changed."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from typing import TYPE_CHECKING, Final

from hostd.errors import Error
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.following.delivery import Delivery, Outcome
from hostd.fs.following.rewriting import LockedFiles
from hostd.fs.following.staging import remove_attached
from hostd.fs.following.steps import Step, hint_of, in_order_of_writing, steps_between
from hostd.fs.saving.merging import content_key
from hostd.fs.saving.stat_cache import UNKNOWN
from hostd.fs.tree import whiteout
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.runtime.volumes.volume_overlay import VolumeOverlay

if TYPE_CHECKING:
    from hostd.runtime.volumes.locks.mount_locks import MountLocks

ROUND_STEPS: Final = 2_000
"""So many steps are noted together. A container that stops waits for one round at most."""
REMOUNT_NAMES: Final = 5_000
REMOUNT_BYTES: Final = 1 << 30
"""When so much would have been put into the writable layer, a new overlay is cheaper."""
NAMES_MAX: Final = 500_000
"""At most so many new names are put into one writable layer, since each takes about 700 bytes of
the daemon's memory."""


class Follower:
    """Follows with one overlay. Its caller runs one method at a time, and no commit meanwhile."""

    def __init__(self, overlay: VolumeOverlay, images: ImageStore, fs: FileSystem) -> None:
        """Prepare the overlay, and finish what an earlier daemon was doing to it. Blocks."""
        self._overlay, self._images, self._fs = overlay, images, fs
        self._added_names = 0
        remove_attached(overlay.root)
        self.delivery = Delivery(overlay.root, images.cas, overlay.lower)
        for steps in self.delivery.noted_steps():
            overlay.note_steps(_unnoted(steps, overlay.seen()))
        self.image = overlay.image
        """The version with which the overlay was last compared."""
        self._hints = [overlay.committed.told]
        """These layers name all paths at which the overlay may differ from that version."""

    def note_commit(self, own: Node) -> None:
        """Note the container's own changes, which others may have undone by the next comparison."""
        self._hints.append(own)

    def note_equal(self, image: ImageId) -> None:
        """Note that the container has exactly this version."""
        self.image, self._hints = image, []

    async def plan(self, image: ImageId) -> list[Step] | None:
        """Return the steps to a version, or None if they are too many for this overlay."""
        await self._fs.have_index(image)
        return await asyncio.to_thread(self._plan, image)

    def is_remount_cheaper(self, steps: Sequence[Step]) -> bool:
        """Return whether these steps are better replaced by a new overlay."""
        if len(steps) + self._added_names > REMOUNT_NAMES:
            return True
        whole = (each for each in steps if each.new is not None and not each.new.pieces)
        return sum(sum(self.delivery.blobs_for(each).values()) for each in whole) > REMOUNT_BYTES

    async def apply(
        self,
        steps: Sequence[Step],
        image: ImageId,
        is_wanted: Callable[[], bool],
        locks: MountLocks | None = None,
    ) -> Outcome:
        """Take the steps to a version, for as long as they are wanted. Return those left over."""
        total = Outcome()
        self._hints.append(await asyncio.to_thread(hint_of, steps))
        for start in range(0, len(steps), ROUND_STEPS):
            if not is_wanted():
                total.left += steps[start:]
                break
            some = steps[start : start + ROUND_STEPS]
            await self._fetch(some, is_in_place=False)
            paths = [each.path for each in some]
            async with locks.at_rest(paths) if locks else nullcontext(LockedFiles()) as locked:
                await self._fetch([e for e in some if e.path in locked.in_place], is_in_place=True)
                await asyncio.to_thread(self._apply, some, total, locked)
        self.image, self._hints = image, [await asyncio.to_thread(hint_of, total.left)]
        if locks is not None:
            locks.note_delivered(total)
        return total

    async def _fetch(self, steps: Sequence[Step], *, is_in_place: bool) -> None:
        needs = (self.delivery.blobs_for(each, is_in_place=is_in_place) for each in steps)
        if blobs := {digest: size for each in needs for digest, size in each.items()}:
            with contextlib.suppress(Error):  # The step that lacks its blob reports that.
                await self._fs.have_blobs(blobs)

    def _plan(self, image: ImageId) -> list[Step] | None:
        seen, newest = self._overlay.seen().root, view_of(self._images, image).tree.root
        if self._images.manifest(image).entries - self._entries() > NAMES_MAX:
            return None
        steps = list(
            itertools.islice(steps_between(seen, newest, self._hints_to(image)), NAMES_MAX)
        )
        return None if len(steps) == NAMES_MAX else in_order_of_writing(steps)

    def _entries(self) -> int:
        return self._images.manifest(self.image).entries - self._added_names

    def _hints_to(self, image: ImageId) -> list[Node] | None:
        """Two versions with one index differ only in the patches that they do not share."""
        one, other = self._images.manifest(self.image), self._images.manifest(image)
        if one.index != other.index:
            return None
        old, new = (each.patches.parts if each.patches else () for each in (one, other))
        pairs = itertools.dropwhile(
            lambda pair: pair[0] == pair[1], itertools.zip_longest(old, new)
        )
        return [*self._hints, *(self._images.patches.layer(e) for p in pairs for e in p if e)]

    def _apply(self, steps: Sequence[Step], total: Outcome, locked: LockedFiles) -> None:
        cache = self._overlay.reader.cache
        stamp_at = (lambda _: UNKNOWN) if cache is None else cache.stamp_at
        taken = self.delivery.apply(steps, stamp_at, total, locked)
        self._overlay.note_steps(taken)
        self._added_names += sum((e.old is None) - (e.new is None) for e in taken)


def _unnoted(steps: Sequence[Step], seen: Tree) -> list[Step]:
    """Return the steps of which the note of the writable layer still has the state before."""
    found, new_directories = [], set[bytes]()
    for step in steps:
        above, there = step.path.rpartition(b"/")[0], seen.lookup(step.path)
        has_parent = above in new_directories or (seen.lookup(above) or whiteout()).is_dir
        if has_parent and content_key(there) == content_key(step.old):
            found.append(step)
            if step.new is not None and step.new.is_dir:
                new_directories.add(step.path)
    return found
