"""A volume in a container: its mount, its commits while it runs, and the last one at its end.

    <run>/rootfs/<container>-v<n>-<serial>   overlay: a writable layer over the newest version
    bound to ``path`` in the container

A commit reads the writable layer and merges what is new in it into the newest version. A file
that another writer has changed first collides. Background commits keep it and try it again, and
``commit`` and the container's end *decide*: the copy stays a conflict, and the work fails.
``attached_volume.py`` adds how the container gets to see what others have committed, and
``rank_share.py`` how the ranks of a gang commit together.

What was committed of a writable layer is noted beside it. So the next daemon commits only what is
new: it brings back no file that others have replaced since, and knows which ones were deleted.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hostd.clock import Clock, scaled
from hostd.errors import (
    BlobError,
    ConflictError,
    ContainerStartError,
    Error,
    NotFoundError,
    QuotaExceededError,
)
from hostd.fs.durable import sync_directory
from hostd.fs.ownership import Owner
from hostd.fs.saving.layer_record import LayerRecord
from hostd.fs.saving.merging import CACHE_NAMES, Collision, Merge, files_in, shrunk_files
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import VolumeMount
from hostd.model.conflicts import VolumeAuthor
from hostd.model.saves import SaveSubject
from hostd.model.workspaces import has_workspace_files
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.oci import rootfs as roots
from hostd.runtime.saving.pending import NO_LEADER, PendingSaves, problem_of
from hostd.runtime.saving.source import record_layer
from hostd.runtime.saving.sources.volume_layer import (
    VolumeLayer,
    VolumeOrigin,
    gang_mark,
    version_below,
)
from hostd.runtime.spec import BindMount
from hostd.runtime.volumes.committed import Committed
from hostd.runtime.volumes.live_mount import LiveMount
from hostd.runtime.volumes.notices import VolumeNotices, VolumeUser
from hostd.runtime.volumes.volume_overlay import Reading, VolumeOverlay
from hostd.runtime.volumes.volumes import VolumeWriter, undecided_keys
from hostd.store.files.conflicts import CommitRecord

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore, Node, RootFS

log = get_logger(__name__)


COMMIT_EVERY_S: Final = scaled(5.0)
READ_SHARE: Final = 20
"""Reading the writable layer takes at most one part in so many of the time."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeParts:
    """What volumes in containers need of the daemon."""

    fs: FileSystem
    images: ImageStore
    writer: VolumeWriter
    clock: Clock
    pending: PendingSaves


class CommittingVolume:
    """The overlays of one volume in one container, and their commits; on the daemon's loop."""

    def __init__(
        self,
        user: VolumeUser,
        name: str,
        mount: VolumeMount,
        parts: VolumeParts,
        *,
        is_shifted: bool = False,
        owner: Owner | None = None,
        follows: bool = False,
    ) -> None:
        self.mount = mount
        self.follows = follows
        """Others' changes are put into the mounted overlay."""
        self.is_of_gang = False
        """It makes no background commits of its own."""
        self._turns_taken = 0
        """So many commits, reloads and deliveries have begun."""
        self._user = user
        self._notices = VolumeNotices(user, mount.volume_id)
        self._uncommitted: list[Node] = []
        """The changes of the last commit, if it has failed."""
        self._kept: frozenset[bytes] | None = frozenset()
        """The ``undecided_keys`` of the copies that the state keeps, or None if that is unknown."""
        self._failures: list[str] = []
        """The collisions that are decided, and that have not failed any work yet."""
        self._is_closing = False
        self._reading_due_at = 0.0
        self._name = name
        self._parts = parts
        self._is_shifted = is_shifted
        self._owner = owner
        self._lock = asyncio.Lock()
        """Held by commits and reloads: one at a time."""
        self._overlays: list[VolumeOverlay] = []
        """One. When a reload broke off there are more, and the container may have any of them."""
        self._roots_made = 0
        self._live: LiveMount | None = None
        self.first_version: tuple[int, ImageId] | None = None
        """The number and image with which the container began; None after an adoption."""
        self.due_at = time.monotonic() + COMMIT_EVERY_S

    @property
    def author(self) -> VolumeAuthor:
        """Return whose the container is."""
        return self._user.author

    @property
    def has_undecided(self) -> bool:
        """Whether ``commit`` has collisions to decide, even if nothing has been written since."""
        return bool(self._failures) or any(each.committed.undecided for each in self._overlays)

    @property
    def is_exiting(self) -> bool:
        """See ``VolumeUser``."""
        return self._user.is_exiting

    async def open(self) -> BindMount:
        """Mount the newest version; what the container gets bound."""
        self._overlays = [overlay := await self._mounted()]
        await self._record(overlay)
        self.first_version = overlay.committed.seen, overlay.image
        source = await asyncio.to_thread(self._source, overlay)
        self._parts.fs.stat_ahead(overlay.root, source, volume=self.mount.volume_id)
        return BindMount(source=source, target=self.mount.path, read_only=self.mount.read_only)

    async def show_at(self, place: LiveMount) -> None:
        """Mount it below a sandbox's root too, where the file API and gVisor see it. OSError."""
        (overlay,) = self._overlays
        self.shown_at(place)
        source = await asyncio.to_thread(self._source, overlay)
        await asyncio.to_thread(
            place.mount, overlay.root.path, source, read_only=self.mount.read_only
        )

    def shown_at(self, place: LiveMount) -> None:
        """It is mounted there too, and reloads must see to that."""
        self._live = place

    async def adopt(self, roots: Sequence[str]) -> bool:
        """Go on with what an earlier daemon mounted, among these roots; False: it is lost."""
        prefix = f"{self._name}-"
        for serial in sorted(int(n.removeprefix(prefix)) for n in roots if n.startswith(prefix)):
            self._roots_made = serial
            if (root := self._parts.fs.adopt_rootfs(f"{prefix}{serial}")) is not None:
                self._owner = root.owner
                committed = await asyncio.to_thread(Committed.read, root.upper)
                image = await asyncio.to_thread(version_below, root)
                self.is_of_gang |= await asyncio.to_thread(gang_mark(root).exists)
                self._overlays.append(await self._overlay(root, image, committed))
                with suppress(Error, OSError):  # The daemon may have died before it was recorded.
                    await self._record(self._overlays[-1])
        self._kept = None
        return bool(self._overlays)

    @property
    def _seen(self) -> int:
        """The version that the container sees; -1: none exactly."""
        return self._overlays[0].committed.seen if len(self._overlays) == 1 else -1

    async def _newest(self) -> tuple[int, ImageId]:
        container_id = self._user.author.container_id
        return await self._parts.writer.newest_for(container_id, self.mount.volume_id)

    async def _mounted(self) -> VolumeOverlay:
        version, image = await self._newest()
        self._roots_made += 1
        name = f"{self._name}-{self._roots_made}"
        plain = await self._parts.fs.plain_image(image)
        is_workspace = has_workspace_files(self._user.author.container_id)
        root = await self._parts.fs.mount_rootfs(
            name,
            [plain],
            follows=self.follows,
            is_shifted=self._is_shifted,
            owner=self._owner,
            is_durable=is_workspace or not self.mount.read_only,
            joins_links=True,
        )
        return await self._overlay(root, image, Committed(root.upper, version))

    async def _overlay(self, root: RootFS, image: ImageId, committed: Committed) -> VolumeOverlay:
        overlay = VolumeOverlay(self._parts.images, root, image, committed)
        await self._on_mounted(overlay)
        return overlay

    @property
    def _is_cache(self) -> bool:
        names = os.fsencode(f"{self.mount.path}/{self.mount.sub_path}").split(b"/")
        return any(each in CACHE_NAMES for each in names)

    def _origin(self, overlay: VolumeOverlay) -> VolumeOrigin:
        author = self._user.author
        subject = SaveSubject(
            key=overlay.root.name,
            kind="volume",
            id=self.mount.volume_id,
            container_id=author.container_id,
            owner=author.owner,
            title=author.title or author.container_id,
        )
        return VolumeOrigin(
            subject=subject,
            images=(overlay.image,),
            account=self._owner,
            is_cache=self._is_cache,
        )

    async def _record(self, overlay: VolumeOverlay) -> None:
        if not self.mount.read_only:
            await record_layer(overlay.root, self._origin(overlay))
        if self.is_of_gang:
            await self._mark(overlay)

    async def _mark(self, overlay: VolumeOverlay) -> None:
        """Put on the disk whether a layer is committed with a gang. Raises OSError."""
        mark, is_of_gang = gang_mark(overlay.root), self.is_of_gang

        def write() -> None:
            if is_of_gang:
                mark.touch()
            else:
                mark.unlink(missing_ok=True)
            sync_directory(str(mark.parent))

        await finish_in_thread(write)

    async def _on_mounted(self, overlay: VolumeOverlay) -> None:
        """Let a subclass prepare a new or adopted overlay."""

    async def _before_merge(self) -> None:
        """Let a subclass act before this container commits changes by itself."""

    def _on_committed(self, overlay: VolumeOverlay, own: Node) -> None:
        """Let a subclass know the changes that were committed."""

    async def _on_unused(self, overlay: VolumeOverlay) -> None:
        """Let a subclass release an overlay, before its last commit."""

    @property
    def images(self) -> list[ImageId]:
        """The versions whose files the container may read."""
        return [overlay.image for overlay in self._overlays]

    @property
    def overlays(self) -> Sequence[VolumeOverlay]:
        """Return the overlays that are mounted for this volume."""
        return self._overlays

    def _source(self, overlay: VolumeOverlay) -> Path:
        """Prepare the directory of the volume that the container gets; blocking."""
        overlay.committed.note()
        root = overlay.root
        if not self.mount.sub_path:
            return root.path
        with roots.opened(root.path) as root_fd:
            path = "/" + self.mount.sub_path
            roots.make_directory(root_fd, path, owner=root.owner_id)
        # Nobody else writes here before the container starts.
        return self._directory_in(root.path)

    def _directory_in(self, top: Path) -> Path:
        found = Path(os.path.realpath(top / self.mount.sub_path))
        if not found.is_relative_to(top) or not found.is_dir():
            raise ContainerStartError(f"{self.mount.sub_path} is no directory of the volume")
        return found

    # --- commits -------------------------------------------------------------------------------

    async def _alone[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Do work under the lock, and to its end even if the caller leaves: its threads go on."""
        await self._lock.acquire()
        self._turns_taken += 1
        task = asyncio.ensure_future(work())  # noqa: TID251 - its caller gets the result
        task.add_done_callback(lambda _: self._lock.release())
        return await asyncio.shield(task)

    async def commit(self, *, is_automatic: bool = False) -> int:
        """Make what the container wrote durable and visible to others; the newest version.

        Args:
            is_automatic: hostd commits by itself, as at a function's return or a lock's handover.
                The version is marked as a draft, so it does not count as one that a person made.

        Raises:
            ConflictError: with the field ``is_collision``, if another writer has changed a file
                first. All other files are committed, and this container's copy is kept as a
                conflict. Later commits do not fail for that copy again. With the field
                ``is_given_up``, the work was given up, and commits nothing.
            NotFoundError: the volume was deleted.
            StorageFullError, QuotaExceededError: no space is left.
        """
        return await self._alone(partial(self._commit, is_automatic=is_automatic))

    async def commit_draft(self, *, is_due: bool = False) -> str:
        """Commit in the background. If that fails, tell the container's owner and return why.

        Args:
            is_due: commit although the pause after the last reading has not ended.
        """
        if self.is_of_gang:
            return ""
        try:
            await self._alone(partial(self._draft, is_due=is_due))
        except (Error, OSError) as error:  # the next one, or the last, tries again
            await self.note_failure(error)
            return problem_of(error)
        return ""

    async def note_failure(self, error: Error | OSError) -> None:
        """Tell the container's owner why a background commit has failed."""
        log.warning("volume not committed", volume=self.mount.volume_id, error=str(error))
        if self._overlays and not isinstance(error, QuotaExceededError):
            self._parts.pending.note_failed(self._origin(self._overlays[0]).subject, error)
        if not isinstance(error, NO_LEADER):
            self._notices.failed(error, await self._uncommitted_paths())

    async def _draft(self, *, is_due: bool) -> None:
        """Check the quota by the files' sizes alone, which is quick, and commit if that is due."""
        writer, started = self._parts.writer, time.monotonic()
        try:
            for overlay in self._overlays if await writer.has_quota(self.mount.volume_id) else ():
                reading = await self._read(overlay, is_dry=True)
                if reading is not None and reading.own is not None:
                    self._uncommitted = [reading.own]
                    await self._look_up_volume()
                    merge = reading.merge(is_cache=self._is_cache)
                    await writer.check_quota(self.mount.volume_id, merge)
        finally:
            self.due_at = _after_pause(started)
        if is_due or time.monotonic() >= self._reading_due_at:
            await self._commit(is_draft=True)

    async def _commit(self, *, is_draft: bool = False, is_automatic: bool = False) -> int:
        """Commit all overlays. A draft decides no collision; see ``commit`` for the others.

        Somebody waits for an automatic draft, so that leaves no file for the next commit.
        """
        version, self._uncommitted = self._seen, []
        for overlay in () if self.mount.read_only else self._overlays:
            version = await self._commit_overlay(
                overlay, is_draft=is_draft, is_automatic=is_automatic
            )
        if self._failures and not is_draft:
            failures, self._failures = self._failures, []
            raise ConflictError("; ".join(failures), is_collision=True)
        return version

    async def _commit_overlay(
        self,
        overlay: VolumeOverlay,
        *,
        is_draft: bool,
        is_automatic: bool = False,
    ) -> int:
        reading = await self._read_for_commit(
            overlay,
            is_background=is_draft and not is_automatic,
            allows_partial=is_draft or is_automatic or self._is_closing,
        )
        version = seen = overlay.committed.seen
        undecided: Sequence[Collision] = ()
        if reading is not None and reading.own is not None:
            self._uncommitted = [reading.own]
            await self._before_merge()
            version, seen, undecided = await self._merge(
                reading, seen, decides=not is_draft, is_draft=is_draft or is_automatic
            )
        await self._confirm(overlay, reading, seen, undecided, is_draft=is_draft or is_automatic)
        return version

    async def _read_for_commit(self, overlay: VolumeOverlay, **options: bool) -> Reading | None:
        started = time.monotonic()
        try:
            reading = await self._read(overlay, **options)
        except Error, OSError:
            with suppress(Error):  # Without a leader, the notice gives the volume's id.
                await self._look_up_volume()
            raise
        finally:
            self.due_at = time.monotonic() + COMMIT_EVERY_S
            self._reading_due_at = _after_pause(started) - COMMIT_EVERY_S / 2
        has_changes = reading is not None and reading.own is not None
        # Each of these may lead to a notice, which needs the volume's name.
        if has_changes or overlay.reader.changing or not overlay.reader.is_complete:
            await self._look_up_volume()
        return reading

    async def _confirm(
        self,
        overlay: VolumeOverlay,
        reading: Reading | None,
        seen: int,
        undecided: Sequence[Collision],
        *,
        is_draft: bool,
    ) -> None:
        """Note that the changes of a reading are committed, if it has any."""
        if reading is not None and reading.own is not None:
            self._uncommitted = []
            self._on_committed(overlay, reading.own)
        elif overlay.committed.undecided:  # The container has taken those changes back.
            await self._parts.writer.drop_undecided(self.mount.volume_id, self._user.author)
            self._kept = frozenset()
        # The last reading has not synced the layer. After a power cut, a note of this commit would
        # make torn files look like newer changes.
        if not (overlay.reader.is_last and overlay.reader.is_complete):
            await asyncio.to_thread(overlay.confirm, reading, seen, undecided)
        overlay.reader.check_complete()
        self._parts.pending.note_saved(overlay.root.name)
        self._notices.committed(overlay.reader.changing, is_draft=is_draft)

    async def _merge(
        self, reading: Reading, seen: int, *, decides: bool, is_draft: bool
    ) -> tuple[int, int, Sequence[Collision]]:
        """Commit changes. Return the newest version, the container's, and what to try again."""
        writer, volume_id, author = self._parts.writer, self.mount.volume_id, self._user.author
        merge = reading.merge(is_cache=self._is_cache)
        # The container may have been killed while it rewrote a checkpoint.
        may_be_torn = self._is_closing and bool(
            await asyncio.to_thread(shrunk_files, reading.seen, merge.own)
        )
        record = CommitRecord(author=author, keeps_previous=may_be_torn, is_last=self._is_closing)
        kept, self._kept = self._kept, None
        done = await writer.merge(
            volume_id, merge, record, is_draft=is_draft, decides=decides, kept=kept
        )
        await self._note_merged(merge, decides=decides)
        is_exact = done.base == seen and not merge.collisions
        return done.version, done.version if is_exact else -1, () if decides else merge.collisions

    async def _note_merged(self, merge: Merge, *, decides: bool) -> None:
        """Tell what a merge that is committed has left out."""
        writer, volume_id, author = self._parts.writer, self.mount.volume_id, self._user.author
        self._kept = frozenset() if decides else undecided_keys(merge)
        self._notices.spared(merge.spared)
        paths = [each.path for each in merge.collisions]
        lasting = self._notices.lasting(() if decides else paths)
        if lasting or (decides and paths):
            losses = merge.losses(is_decided=decides)
            winners = await writer.winners(volume_id, author.container_id, losses)
            if decides:
                self._failures.append(self._notices.collided(paths, winners))
            else:
                self._notices.undecided(lasting, winners)

    async def _read(self, overlay: VolumeOverlay, **options: bool) -> Reading | None:
        """Call ``overlay.read``, also if this host has lost the version below the overlay.

        The repair of copies brings back only the versions that the volume still lists.
        """
        try:
            return await asyncio.to_thread(overlay.read, **options)
        except NotFoundError, BlobError:
            base = await self._parts.writer.fetch_base(overlay.image)
            if base != overlay.image:
                if has_workspace_files(self._user.author.container_id) and not self._is_closing:
                    raise  # Others' changes can be delivered only into a known tree.
                overlay.image = base
                await self._look_up_volume()
                self._notices.base_lost()
        return await asyncio.to_thread(overlay.read, **options)

    async def _look_up_volume(self) -> None:
        """Let notices know the volume's present name, and whether it is private."""
        found = await self._parts.writer.find(self.mount.volume_id)
        self._notices.volume = found or self._notices.volume

    async def _uncommitted_paths(self) -> list[bytes]:
        layers = self._uncommitted
        return await asyncio.to_thread(lambda: [p for each in layers for p, _ in files_in(each)])

    async def close(self) -> list[str]:
        """Make the last commit after the container's end. If it fails, the host keeps trying.

        Returns:
            A sentence for each layer with changes that have collided, or that a quota has refused.
        """
        self._is_closing = True
        refusals: list[str] = []
        async with self._lock:
            for overlay in self._overlays:
                await self._on_unused(overlay)
                overlay.reader.finish()
            while self._overlays:
                overlay = self._overlays[0]
                is_saved = self.mount.read_only or await self._finish(overlay, refusals)
                del self._overlays[0]
                if is_saved:
                    await self._discard(overlay)
            failures, self._failures = self._failures, []
        return [*failures, *refusals]

    async def _finish(self, overlay: VolumeOverlay, refusals: list[str]) -> bool:
        """Return whether a layer is dealt with. Otherwise ``PendingSaves`` has taken it over."""
        parts = self._parts
        source = VolumeLayer(
            parts.fs, parts.images, parts.writer, overlay.root, self._origin(overlay)
        )
        source.overlay = overlay
        state = await parts.pending.finish(source, partial(self._commit_at_last, overlay, refusals))
        if state is not None:
            self._notices.delayed(state)
        return state is None

    async def _commit_at_last(self, overlay: VolumeOverlay, refusals: list[str]) -> None:
        self._uncommitted = []
        try:
            await self._commit_overlay(overlay, is_draft=False)
        except QuotaExceededError as error:  # Waiting does not help.
            (own,) = self._uncommitted
            await self._parts.writer.keep_refused(self.mount.volume_id, own, self._user.author)
            overlay.reader.check_complete()
            refusals.append(self._notices.refused(error, await self._uncommitted_paths()))
        except ConflictError as error:
            if not (error.fields.get("is_given_up") and self._uncommitted):
                raise
            (own,) = self._uncommitted
            await self._parts.writer.keep_given_up(self.mount.volume_id, own, self._user.author)
            overlay.reader.check_complete()
            refusals.append(self._notices.given_up(await self._uncommitted_paths()))
        except NotFoundError as error:
            if not await self._is_deleted():
                raise
            self._notices.failed(error, await self._uncommitted_paths())

    async def _discard(self, overlay: VolumeOverlay) -> None:
        """Delete an overlay of which everything is committed."""
        self._parts.pending.note_saved(overlay.root.name)
        await finish_in_thread(LayerRecord(overlay.root.upper).remove)
        await self._parts.fs.unmount_rootfs(overlay.root)

    async def _is_deleted(self) -> bool:
        with suppress(Error):
            return not await self._parts.writer.exists(self.mount.volume_id)
        return False


def _after_pause(started: float) -> float:
    """Return when work that has just ended may be done again."""
    return time.monotonic() + max(COMMIT_EVERY_S, READ_SHARE * (time.monotonic() - started))
