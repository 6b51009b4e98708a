"""New versions of volumes: a change of the newest one, stored and then told to the state."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from msgspec.structs import replace

from hostd.clock import Clock
from hostd.errors import BlobMissingError, ConflictError, Error, NotFoundError
from hostd.fs import Node, Tree
from hostd.fs.garbage import Secure
from hostd.fs.saving.merging import Loss, Merge, files_in, shrunk_files
from hostd.fs.sources import may_return
from hostd.fs.versions.patching import (
    JOINED_BYTES_MAX,
    Change,
    change_of,
    save_around_pieces,
    save_patched,
    save_plain,
    view_of,
)
from hostd.fs.versions.volume_space import Space, measure
from hostd.fs.volumes import empty_volume
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import ImageConfig
from hostd.model.conflicts import RECOVERY, VolumeAuthor, kept_text
from hostd.runtime.volumes.commit_record import lost_files, save_lost, written_paths
from hostd.runtime.volumes.live.requests import LiveRequests, Request
from hostd.runtime.volumes.writers.stop_orders import record_stop
from hostd.store import CommitVolume, ObjectRow, Store, VersionRow
from hostd.store.files.conflicts import CommitRecord, RecordConflicts, WrittenPath
from hostd.store.files.fences import Restraint
from hostd.store.files.live_volumes import LiveRow
from hostd.store.objects import missing
from hostd.store.volumes import Limit

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore

log = get_logger(__name__)

UNKNOWN_AUTHOR = VolumeAuthor()
TRIES = 50
"""Of a commit that others overtake. Each try means that another one succeeded."""
SUSPENDED_WAIT_S = 30.0
"""A suspended container waits so long for the leader's word. After that it counts as given up."""
SUSPENDED_POLL_S = 0.5


@dataclass(frozen=True, slots=True)
class Committed:
    """What became of a change."""

    version: int
    image: ImageId
    base: int
    """The version it was put over."""


class VolumeWriter:
    """Appends versions; on the daemon's loop."""

    def __init__(
        self,
        *,
        store: Store,
        images: ImageStore,
        fs: FileSystem | None,
        clock: Clock,
        secure: Secure | None = None,
        live: LiveRequests | None = None,
    ) -> None:
        """``secure`` waits until enough hosts have the content of an image."""
        self._store = store
        self._images = images
        self._fs = fs
        self._clock = clock
        self._secure = secure
        self.live = live
        """A cloud instance has none."""

    async def newest(self, volume_id: str) -> tuple[int, ImageId]:
        """Number and image of the newest version; 0 and an empty image when nothing was written.

        Raises:
            NotFoundError: there is no such volume.
        """
        row = await self._store.volumes.latest(volume_id)
        if row is not None:
            return row.version, row.image_id
        if not await self.exists(volume_id):
            raise missing("volume", volume_id)
        return 0, await self._empty_image()

    async def _empty_image(self) -> ImageId:
        return await asyncio.to_thread(self._images.save, empty_volume(), ImageConfig())

    async def fetch_base(self, image: ImageId) -> ImageId:
        """Fetch the version below a writable layer, and return what its commits compare with.

        That is the empty version if no host has this one any more. Such a commit loses nothing:
        it deletes no file of the lost version, and keeps what it replaces among the conflicts.

        Raises:
            HolderAwayError, BlobError: a host that may have the version cannot deliver it now.
        """
        try:
            await self._have(image)
        except (NotFoundError, BlobMissingError) as error:
            if may_return(error):
                raise
            log.warning("the version below a container's changes is lost", image=image)
            return await self._empty_image()
        return image

    async def exists(self, volume_id: str) -> bool:
        """Whether there is such a volume."""
        return await self.find(volume_id) is not None

    async def find(self, volume_id: str) -> ObjectRow | None:
        """Return a volume, or None if there is none."""
        known = await self._store.objects.find(volume_id)
        return known if known is not None and known.kind == "volume" else None

    async def wait_current(self) -> None:
        """Wait until this host knows every commit that has been acknowledged anywhere."""
        await self._store.barrier()

    async def tree(self, image: ImageId) -> Tree:
        """The files of a version, which may have been written on another host; read on demand."""
        await self._have(image)
        return (await asyncio.to_thread(view_of, self._images, image)).tree

    async def space(self, volumes: Collection[str], kept: Collection[ImageId]) -> Space:
        """What these volumes take, whose versions those are."""
        for image in kept:
            await self._have(image)
        return await asyncio.to_thread(measure, self._images, volumes, kept)

    async def _have(self, image: ImageId) -> None:
        if self._fs is not None:
            await self._fs.have_index(image)

    async def change(
        self,
        volume_id: str,
        edit: Callable[[Tree], Node],
        *,
        author: VolumeAuthor = UNKNOWN_AUTHOR,
        is_draft: bool = False,
        may_repeat: bool = False,
        keeps_previous: bool = False,
        request_id: str = "",
    ) -> Committed:
        """Append the newest version with a change; durable when this returns.

        Args:
            volume_id: of the volume.
            edit: gives the change as a layer; called again, in a thread, when another was faster.
                The losses of a ``Merge`` are recorded together with the version.
                It becomes a late one if the state has fenced its author.
            author: the container that commits, or the user of a client.
            may_repeat, keeps_previous: see ``CommitRecord``.
            is_draft: the same writer's next commit takes the place of this one.
            request_id: of a request that may be repeated; see ``Store.propose_once``.

        Raises:
            NotFoundError: there is no such volume; or what ``edit`` raises.
        """

        async def make(image: ImageId) -> tuple[ImageId, CommitRecord]:
            changed, written = await self._changed(volume_id, edit, image)
            is_late = isinstance(edit, Merge) and edit.is_late
            record = CommitRecord(
                author=author,
                written=written,
                may_repeat=may_repeat,
                is_late=is_late,
                keeps_previous=keeps_previous or is_late,
            )
            if isinstance(edit, Merge) and edit.losses:
                record = await self._with_losses(record, edit.losses)
            return changed, record

        if isinstance(edit, Merge) and await self._store.live_volumes.get(volume_id):
            edit.is_late = True  # It has become live since, and its host asks for no fence.
        until_s = 0.0
        while True:
            try:
                return await self._commit(volume_id, make, request_id, is_draft=is_draft)
            except ConflictError as error:
                if not (error.fields.get("is_fenced") and isinstance(edit, Merge)) or edit.is_late:
                    raise
                until_s = until_s or time.monotonic() + SUSPENDED_WAIT_S
                if error.fields.get("is_suspended") and time.monotonic() < until_s:
                    await asyncio.sleep(SUSPENDED_POLL_S)  # This host's state may be behind.
                    await self._await_decision(author.container_id, until_s)
                    continue
                edit.is_late = True
                if (overtaken_at := error.fields.get("overtaken_at")) is not None:
                    edit.at_stop = await self._tree_at_stop(ImageId(overtaken_at), Tree(edit.seen))

    async def _tree_at_stop(self, image: ImageId, seen: Tree) -> Tree:
        """Return the version of a fence. Without it, all that is unseen counts as newer."""
        try:
            return await self.tree(image) if image else Tree()
        except (Error, OSError) as error:
            log.warning("the version of a fence cannot be read", image=image, why=str(error))
            return seen

    async def _await_decision(self, container_id: str, until_s: float) -> Restraint | None:
        """Wait until a container is not suspended or the time is up, and return its restraint."""
        while True:
            restraint = await self._store.fences.restraint_of(container_id)
            if restraint != "suspended" or time.monotonic() >= until_s:
                return restraint
            await asyncio.sleep(SUSPENDED_POLL_S)

    async def newest_for(self, container_id: str, volume_id: str) -> tuple[int, ImageId]:
        """Return the newest version for a container's view.

        Raises:
            ConflictError: its work was given up, or it is overtaken, which the field
                ``is_overtaken`` says. It could replace the files that it got to see.
        """
        newest = await self.newest(volume_id)
        # The fence is read last: in the log it comes before every version of a successor.
        restraint = await self._await_decision(container_id, time.monotonic() + SUSPENDED_WAIT_S)
        if restraint == "suspended":
            raise ConflictError("the new leader has not heard from all hosts of this work yet")
        if restraint == "given_up":
            raise ConflictError("this work was given up while its host was away")
        if restraint == "overtaken":
            text = "this work is being stopped, so it does not get the files that are newer"
            raise ConflictError(text, is_overtaken=True)
        return newest

    async def record_stop(self, container_id: str) -> bool:
        """Fence a container that this host stops, and return whether that has succeeded in time."""
        return await record_stop(self._store, container_id)

    async def keep_shrunk(self, volume_id: str, edit: Callable[[Tree], Node]) -> None:
        """Keep as conflicts the files that a recovered change is about to make smaller."""
        if self.live is None:
            return  # A cloud instance records conflicts only in the names of its containers.
        version, image = await self.newest(volume_id)
        tree = await self.tree(image)
        shrunk = await asyncio.to_thread(lambda: shrunk_files(tree, edit(tree)))
        if not shrunk:
            return
        losses = [Loss("replaced", path, node, node.mtime_ns) for path, node in shrunk]
        record = await self._with_losses(CommitRecord(author=RECOVERY), losses)
        await self._record(volume_id, record)
        log.warning(
            "recovered files have shrunk",
            files=len(shrunk),
            version_before=version,
            way_back=kept_text(volume_id),
        )

    async def has_quota(self, volume_id: str) -> bool:
        """Return whether a volume or its owner has a quota. A cloud instance does not know."""
        return bool(await self._store.volumes.limits(volume_id))

    async def check_quota(self, volume_id: str, edit: Callable[[Tree], Node]) -> None:
        """Raise QuotaExceededError if the state would refuse a change. Only its sizes matter."""
        _, image = await self.newest(volume_id)
        await self._have(image)
        view = await asyncio.to_thread(view_of, self._images, image)
        change = await asyncio.to_thread(lambda: change_of(view, edit(view.tree)))
        if not change.has_hard_links:  # They would be counted twice.
            for limit in await self._store.volumes.limits(volume_id):
                if (error := limit.refusal(change.size_bytes)) is not None:
                    raise error

    async def keep_refused(self, volume_id: str, layer: Node, author: VolumeAuthor) -> None:
        """Keep the files of a last commit that is over a quota among the volume's conflicts.

        Raises:
            Error: they cannot be stored, or a host is too old for conflicts.
        """
        losses = await asyncio.to_thread(
            lambda: [Loss("over_quota", *each, 0) for each in files_in(layer)]
        )
        await self._record(volume_id, await self._with_losses(CommitRecord(author=author), losses))

    async def keep_given_up(self, volume_id: str, layer: Node, author: VolumeAuthor) -> None:
        """Keep as conflicts all files of a job that was given up on this cloud instance.

        The instance may deliver nothing by itself any more, so the leader fetches the files.
        """
        losses = await asyncio.to_thread(lambda: [Loss("late", *e, 0) for e in files_in(layer)])
        if not losses:
            return
        image = await asyncio.to_thread(save_lost, self._images, losses)
        record = CommitRecord(author=author, lost=lost_files(losses), lost_image=image)
        try:
            await self._record(volume_id, record)
        except NotFoundError as error:
            if volume_id not in error.text:  # The instance may not ask whether it was deleted.
                raise

    async def _with_losses(self, record: CommitRecord, losses: Sequence[Loss]) -> CommitRecord:
        image = await asyncio.to_thread(save_lost, self._images, losses)
        if self._secure is not None:
            await self._secure(image)
        return replace(record, lost=lost_files(losses), lost_image=image)

    async def _record(self, volume_id: str, record: CommitRecord) -> None:
        at_us = self._clock.wall_us()
        await self._store.propose(RecordConflicts(at_us=at_us, volume_id=volume_id, record=record))

    async def _changed(
        self,
        volume_id: str,
        edit: Callable[[Tree], Node],
        image: ImageId,
        joined_bytes_max: int = JOINED_BYTES_MAX,
    ) -> tuple[ImageId, tuple[WrittenPath, ...]]:
        images = self._images

        def patch() -> tuple[ImageId | Change, tuple[WrittenPath, ...]]:
            view = view_of(images, image)
            change = change_of(view, edit(view.tree))
            if change.patch is None:
                return image, ()
            patched = save_patched(images, image, change, volume_id)
            return patched or change, written_paths(change.patch, view.tree)

        def rewrite(change: Change) -> ImageId:
            new = save_plain(images, image, change, ImageConfig(), sync=True, volume=volume_id)
            images.free_if_large(image)
            return new

        await self._have(image)
        done, written = await asyncio.to_thread(patch)
        if not isinstance(done, Change):
            return done, written
        if new := await asyncio.to_thread(
            save_around_pieces, images, image, done, volume_id, joined_bytes_max
        ):
            return new, written
        if self._fs is not None:
            await self._fs.have_pieces(image, done.patch)
        return await asyncio.to_thread(rewrite, done), written

    async def _commit(
        self,
        volume_id: str,
        make: Callable[[ImageId], Awaitable[tuple[ImageId, CommitRecord]]],
        request_id: str,
        *,
        is_draft: bool,
    ) -> Committed:
        for _ in range(TRIES):
            if self.live is not None and (row := await self._store.live_volumes.get(volume_id)):
                return await self._change_live(self.live, row, make, request_id)
            base, image = await self.newest(volume_id)
            changed, record = await make(image)
            if changed == image:
                if record.lost:
                    await self._record(volume_id, record)
                return Committed(base, image, base)
            if self._secure is not None:
                container = record.author.container_id
                after, writer = image if base else None, container and f"{container} {volume_id}"
                await self._secure(changed, after=after, writer=writer)
            try:
                return await self._append(
                    volume_id, base, changed, record, request_id, is_draft=is_draft
                )
            except ConflictError as error:
                if error.fields.get("is_fenced"):
                    raise
        raise ConflictError(f"volume {volume_id} is changed by others all the time")

    async def _change_live(
        self,
        live: LiveRequests,
        row: LiveRow,
        make: Callable[[ImageId], Awaitable[tuple[ImageId, CommitRecord]]],
        request_id: str,
    ) -> Committed:
        """Work a change out on a live volume's present files, and have its host make it."""
        if not row.is_saved:
            await live.ask(row, "keep")
            await self.wait_current()
        base, image = await self.newest(row.id)
        changed, record = await make(image)
        if record.lost:
            await self._record(row.id, record)
        if changed == image:
            return Committed(base, image, base)
        await self._have(image)
        growth = self._images.manifest(changed).size_bytes - self._images.manifest(image).size_bytes
        for limit in await self._store.volumes.limits(row.id):
            if isinstance(limit, Limit) and (error := limit.refusal(growth)) is not None:
                raise error  # A user's storage quota has counted the bytes at their upload.
        if self._secure is not None:
            await self._secure(changed, after=image if base else None, writer="")
        request = Request("apply", row.id, row.epoch, (image, changed), request_id=request_id)
        return Committed(await live.send(row, request), changed, base)

    async def restore(self, volume_id: str, row: VersionRow, *, request_id: str = "") -> Committed:
        """Make an earlier version the newest again."""

        async def earlier(_: ImageId) -> tuple[ImageId, CommitRecord]:
            await self._have(row.image_id)
            return row.image_id, CommitRecord(author=UNKNOWN_AUTHOR)

        return await self._commit(volume_id, earlier, request_id, is_draft=False)

    async def _append(
        self,
        volume_id: str,
        base: int,
        image: ImageId,
        record: CommitRecord,
        request_id: str,
        *,
        is_draft: bool,
    ) -> Committed:
        manifest = self._images.manifest(image)
        command = CommitVolume(
            at_us=self._clock.wall_us(),
            volume_id=volume_id,
            version=base + 1,
            image_id=image,
            entries=manifest.entries,
            size_bytes=manifest.size_bytes,
            writer=record.author.container_id,
            record=record,
            is_draft=is_draft,
        )
        await self._store.propose_once(command, request_id)
        return Committed(base + 1, image, base)
