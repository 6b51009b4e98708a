"""New versions of volumes: a change of the newest one, stored and then told to the state."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace

from hostd.clock import Clock
from hostd.errors import BlobMissingError, ConflictError, Error, NotFoundError
from hostd.fs import Node, Tree
from hostd.fs.garbage import Secure
from hostd.fs.saving.merging import Loss, Merge, files_in, shrunk_files, write_key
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
from hostd.model.conflicts import PATHS_NAMED, RECOVERY, VolumeAuthor, kept_text, winners_text
from hostd.runtime.volumes.commit_record import lost_files, save_lost, stored_path, written_paths
from hostd.runtime.volumes.live.requests import LiveRequests, Request
from hostd.runtime.volumes.pooled_change import save_in_pool
from hostd.store import CommitVolume, ObjectRow, Store, VersionRow
from hostd.store.files.conflicts import CommitRecord, RecordConflicts, WrittenPath
from hostd.store.files.fences import Restraint
from hostd.store.files.live_volumes import LiveRow
from hostd.store.objects import missing
from hostd.store.volumes import CommitRanks, Limit

if TYPE_CHECKING:
    from hostd.fs import FileSystem, ImageStore

log = get_logger(__name__)

UNKNOWN_AUTHOR = VolumeAuthor()
TRIES = 50
"""Of a commit that others overtake. Each try means that another one succeeded."""
TURN_WAIT_S = 10.0
"""A commit waits so long for the others of its host, which may be stuck, and then goes ahead."""
IN_TURN_BYTES_MAX = 1 << 20
"""A larger commit copies its files to other hosts before it takes its turn."""
SUSPENDED_WAIT_S = 30.0
"""A suspended container waits so long for the leader's word. After that its commit fails."""
SUSPENDED_POLL_S = 0.5
GIVEN_UP = "this work was given up while a host was away"


@dataclass(frozen=True, slots=True)
class Committed:
    """What became of a change."""

    version: int
    image: ImageId
    base: int
    """The version it was put over."""


class Staged(msgspec.Struct, frozen=True):
    """A future version that the ranks of a gang build, each on what the one before has made."""

    volume_id: str
    base: int
    """The version that it will follow."""
    image: ImageId
    record: CommitRecord | None = None
    """The record of the rank that has made this image."""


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
        self._turns = WeakValueDictionary[str, asyncio.Lock]()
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
        it deletes no file of the lost version, and its changes to those files collide.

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
        request_id: str = "",
        in_pool: bool = False,
    ) -> Committed:
        """Append the newest version with a client's change; durable when this returns.

        Args:
            volume_id: of the volume.
            edit: gives the change as a layer; called again, in a thread, when another was faster.
            author: the user of the client.
            request_id: of a request that may be repeated; see ``Store.propose_once``.
            in_pool: the layer is too large for the daemon's memory. ``edit`` must be picklable.

        Raises:
            NotFoundError: there is no such volume; or what ``edit`` raises.
        """

        async def make(image: ImageId) -> tuple[ImageId, CommitRecord]:
            changer = self._changed_in_pool if in_pool else self._changed
            changed, written = await changer(volume_id, edit, image)
            return changed, CommitRecord(author=author, written=written)

        return await self._commit(volume_id, make, request_id)

    async def merge(
        self,
        volume_id: str,
        merge: Merge,
        record: CommitRecord,
        *,
        is_draft: bool = False,
        decides: bool = True,
        kept: frozenset[bytes] | None = frozenset(),
    ) -> Committed:
        """Commit a container's changes, and keep those that collide; durable when this returns.

        Args:
            record: who commits, and how. Its paths and files are added here.
            is_draft: the same writer's next commit takes the place of this one.
            decides: the changes that collide will not be tried again.
            kept: the ``undecided_keys`` of the writer's last commit, or None if they are unknown.

        Raises:
            NotFoundError: there is no such volume.
            ConflictError: with the field ``is_given_up``, if the work commits nothing any more.
        """
        make = partial(self._merged, volume_id, merge, record, decides=decides, kept=kept)
        container_id = record.author.container_id
        is_small = await asyncio.to_thread(_is_small, merge.own)
        until_s = time.monotonic() + SUSPENDED_WAIT_S
        # The host of a volume that has become live since asks for no fence.
        is_live = await self._store.live_volumes.get(volume_id) is not None
        if is_live and await self._await_decision(container_id, until_s) == "given_up":
            raise ConflictError(GIVEN_UP, is_given_up=True)
        while True:
            try:
                return await self._commit(volume_id, make, is_draft=is_draft, is_small=is_small)
            except ConflictError as error:
                if error.fields.get("is_fenced") and not error.fields.get("is_suspended"):
                    raise ConflictError(GIVEN_UP, is_given_up=True) from None
                if not error.fields.get("is_suspended") or time.monotonic() >= until_s:
                    raise
                await asyncio.sleep(SUSPENDED_POLL_S)  # This host's state may be behind.
                await self._await_decision(container_id, until_s)

    async def _merged(
        self,
        volume_id: str,
        merge: Merge,
        record: CommitRecord,
        image: ImageId,
        *,
        decides: bool,
        kept: frozenset[bytes] | None,
    ) -> tuple[ImageId, CommitRecord]:
        changed, written = await self._changed(volume_id, merge, image)
        made = replace(record, written=written)
        if not decides and kept == undecided_keys(merge):
            return changed, made
        made = replace(made, drops_undecided=kept is None or bool(kept))
        losses = merge.losses(is_decided=decides)
        return changed, await self._with_losses(made, losses) if losses else made

    async def is_versioned(self, volume_id: str) -> bool:
        """Return whether a volume is still there, and has not become a live one."""
        return await self.exists(volume_id) and not await self._store.live_volumes.get(volume_id)

    async def stage(
        self, below: Staged, merge: Merge, record: CommitRecord, kept: frozenset[bytes] | None
    ) -> Staged:
        """Add a rank's changes to a future version, and replicate them. See ``merge``."""
        volume_id, image = below.volume_id, below.image
        changed, made = await self._merged(
            volume_id, merge, record, image, decides=False, kept=kept
        )
        if self._secure is not None and changed != image:
            writer = f"{record.author.container_id} {volume_id}"
            await self._secure(changed, after=image if below.base else None, writer=writer)
        return Staged(volume_id, below.base, changed, made)

    async def commit_staged(
        self, volume_id: str, build: Callable[[Staged], Awaitable[Sequence[Staged]]]
    ) -> None:
        """Commit the changes of several ranks as one draft, which decides no collision.

        Args:
            build: returns each rank's step. It is called again when another writer was faster.
        """
        async with self._turn(volume_id):
            for _ in range(TRIES):
                base, image = await self.newest(volume_id)
                steps = await build(Staged(volume_id, base, image))
                first, *others = records = [each.record for each in steps if each.record]
                if (changed := steps[-1].image) == image:
                    for record in records:
                        if record.lost or record.drops_undecided:
                            await self._record(volume_id, record)
                    return
                await self._have(changed)
                first = replace(first, keeps_previous=any(e.keeps_previous for e in records))
                commit = self._command(volume_id, base, changed, first, is_draft=True)
                try:
                    await self._store.propose(
                        CommitRanks(at_us=commit.at_us, commit=commit, others=tuple(others))
                    )
                except ConflictError as error:
                    if error.fields.get("is_fenced") or not await self.is_versioned(volume_id):
                        raise
                else:
                    return
        raise ConflictError(f"volume {volume_id} is changed by others all the time")

    async def drop_undecided(self, volume_id: str, author: VolumeAuthor) -> None:
        """Drop the kept copies of a container's undecided collisions, which have all passed."""
        await self._record(volume_id, CommitRecord(author=author, drops_undecided=True))

    async def winners(self, volume_id: str, container_id: str, losses: Sequence[Loss]) -> str:
        """Return who has come first in the collisions that a container has just recorded."""
        paths = [stored_path(each.path) for each in losses[:PATHS_NAMED]]
        with contextlib.suppress(Error):
            if found := await self._store.conflicts.of_container(volume_id, container_id, paths):
                return winners_text(found)
        return "another writer"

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
            ConflictError: its work was given up, or the leader has yet to decide that.
        """
        newest = await self.newest(volume_id)
        # The fence is read last: in the log it comes before every version of a successor.
        restraint = await self._await_decision(container_id, time.monotonic() + SUSPENDED_WAIT_S)
        if restraint == "suspended":
            raise ConflictError("the new leader has not heard from all hosts of this work yet")
        if restraint == "given_up":
            raise ConflictError(GIVEN_UP)
        return newest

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
        record = CommitRecord(author=author, drops_undecided=True)
        await self._record(volume_id, await self._with_losses(record, losses))

    async def keep_given_up(self, volume_id: str, layer: Node, author: VolumeAuthor) -> None:
        """Keep as conflicts all uncommitted files of work that was given up.

        A cloud instance may deliver nothing by itself any more, so the leader fetches the files.
        """
        losses = await asyncio.to_thread(lambda: [Loss("late", *e, 0) for e in files_in(layer)])
        if not losses:
            return
        image = await asyncio.to_thread(save_lost, self._images, losses)
        if self._secure is not None and self.live is not None:
            await self._secure(image)
        record = CommitRecord(
            author=author, lost=lost_files(losses), lost_image=image, drops_undecided=True
        )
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

    async def _changed_in_pool(
        self, volume_id: str, edit: Callable[[Tree], Node], image: ImageId
    ) -> tuple[ImageId, tuple[WrittenPath, ...]]:
        await self._have(image)
        if self._fs is not None:
            await self._fs.have_pieces(image, None)
        return await asyncio.to_thread(save_in_pool, self._images, image, edit, volume_id)

    async def _commit(
        self,
        volume_id: str,
        make: Callable[[ImageId], Awaitable[tuple[ImageId, CommitRecord]]],
        request_id: str = "",
        *,
        is_draft: bool = False,
        is_small: bool = False,
    ) -> Committed:
        """Commit in this host's turn, so that its own writers do not overtake each other.

        A change that may be large is first made out of turn, which copies its files to other hosts.
        """
        async with contextlib.AsyncExitStack() as stack:
            take_turn = partial(stack.enter_async_context, self._turn(volume_id))
            if has_turn := is_small:
                await take_turn()
            for _ in range(TRIES):
                if self.live is not None and (row := await self._store.live_volumes.get(volume_id)):
                    await stack.aclose()
                    return await self._change_live(self.live, row, make, request_id)
                base, image = await self.newest(volume_id)
                changed, record = await make(image)
                if changed == image:
                    if record.lost or record.drops_undecided:
                        await self._record(volume_id, record)
                    return Committed(base, image, base)
                if self._secure is not None:
                    container = record.author.container_id
                    after, writer = (
                        image if base else None,
                        container and f"{container} {volume_id}",
                    )
                    await self._secure(changed, after=after, writer=writer)
                if not has_turn:
                    has_turn = True
                    await take_turn()
                    if (await self.newest(volume_id))[0] != base:
                        continue
                try:
                    return await self._append(
                        volume_id, base, changed, record, request_id, is_draft=is_draft
                    )
                except ConflictError as error:
                    if error.fields.get("is_fenced"):
                        raise
        raise ConflictError(f"volume {volume_id} is changed by others all the time")

    @contextlib.asynccontextmanager
    async def _turn(self, volume_id: str) -> AsyncIterator[None]:
        """Hold this host's turn to commit to a volume, or go without it after a while."""
        lock = self._turns.setdefault(volume_id, asyncio.Lock())
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(TURN_WAIT_S):
                    await lock.acquire()
                    stack.callback(lock.release)
            yield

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
        if record.lost or record.drops_undecided:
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

    async def restore(
        self,
        volume_id: str,
        row: VersionRow,
        *,
        author: VolumeAuthor = UNKNOWN_AUTHOR,
        request_id: str = "",
    ) -> Committed:
        """Make an earlier version the newest again."""

        async def earlier(_: ImageId) -> tuple[ImageId, CommitRecord]:
            await self._have(row.image_id)
            return row.image_id, CommitRecord(author=author)

        return await self._commit(volume_id, earlier, request_id)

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
        command = self._command(volume_id, base, image, record, is_draft=is_draft)
        await self._store.propose_once(command, request_id)
        return Committed(base + 1, image, base)

    def _command(
        self, volume_id: str, base: int, image: ImageId, record: CommitRecord, *, is_draft: bool
    ) -> CommitVolume:
        manifest = self._images.manifest(image)
        return CommitVolume(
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


def undecided_keys(merge: Merge) -> frozenset[bytes]:
    """Return a value that is equal for two merges that keep the same undecided files."""
    return frozenset(write_key(each.path, each.node) for each in merge.losses(is_decided=False))


def _is_small(layer: Node) -> bool:
    return sum(node.size for _, node in files_in(layer)) <= IN_TURN_BYTES_MAX
