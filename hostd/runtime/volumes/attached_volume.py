"""A volume in a container: what the container sees of others' commits, and when it has new files.

A container *catches up* when it takes an input, reloads, or takes a lock. Servers, sandboxes and
workspaces also do so on a timer. Others' changes are put into the mounted overlay
(``fs/following``), so all programs of the container keep one view, also those that have a file open
or their working directory there. Only for very large changes is the overlay replaced, if nobody
uses it. A job's read-only mount does not follow: it is replaced, and only by ``reload``.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final

from hostd.errors import ConflictError, Error, InvalidError
from hostd.fs import Node, RootFS
from hostd.fs.following.steps import Step
from hostd.fs.ownership import Owner
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import VolumeMount
from hostd.model.conflicts import path_text
from hostd.runtime.volumes.committing_volume import VolumeParts
from hostd.runtime.volumes.follower import Follower
from hostd.runtime.volumes.live_mount import change_inside
from hostd.runtime.volumes.notices import VolumeUser
from hostd.runtime.volumes.rank_share import SharingVolume
from hostd.runtime.volumes.volume_overlay import VolumeOverlay
from hostd.runtime.volumes.write_watch import WatchedLayer, WriteWatch

if TYPE_CHECKING:
    from hostd.runtime.volumes.locks.mount_locks import MountLocks

log = get_logger(__name__)

FOLLOW_EVERY_S: Final = 0.5
PAUSE_S_MAX: Final = 2.0
"""After a slow round the pause is as long as that round, up to this."""
REMOUNT_EVERY_S: Final = 10.0
"""An overlay that could not be replaced is left in peace for so long."""
Standstill = Callable[[], AbstractAsyncContextManager[object]]
"""Pauses all programs of the container. Raises ConflictError if another container shares it."""


@dataclass(frozen=True, slots=True)
class HostView:
    """What all volumes of a host share, so that they know without I/O when nothing is to do."""

    newest_version: Callable[[str], int] = lambda _: 0
    writes: WriteWatch = field(default_factory=WriteWatch)


class AttachedVolume(SharingVolume):
    """One volume in one container; on the daemon's loop."""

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
        host: HostView | None = None,
    ) -> None:
        super().__init__(
            user, name, mount, parts, is_shifted=is_shifted, owner=owner, follows=follows
        )
        self.is_timed = False
        """``attend`` lets it catch up."""
        self.expects_deliveries = True
        """Its follower is made before the container runs, which could see the making."""
        self.locks: MountLocks | None = None
        """Its locks are shared with other containers. This is set before it is mounted."""
        self._host = host or HostView()
        self._pid = 0
        self._standstill: Standstill | None = None
        self._remount_at_s = 0.0
        self._reached = 0
        """The container has had all changes up to this version."""
        self._has_left_steps = False
        self._followers: dict[VolumeOverlay, Follower] = {}
        self._watched: dict[VolumeOverlay, WatchedLayer] = {}
        self._is_settled = False
        """The commit after the watches' last reset has succeeded."""

    def note_running(self, pid: int, standstill: Standstill | None) -> None:
        """Name a process of the container. Without a standstill, catching up keeps the overlay."""
        self._pid, self._standstill = pid, standstill

    @property
    def images(self) -> list[ImageId]:
        """The versions whose files the container may read."""
        return [*super().images, *(each.image for each in self._followers.values())]

    def source_for(self, pid: int) -> Path:
        """Return the host's directory that a process has mounted, for a second container."""
        roots = [each.root.path for each in self._overlays]
        if len(roots) > 1:  # A daemon was killed while it replaced the overlay.
            with contextlib.suppress(OSError):
                device = os.stat(f"/proc/{pid}/root{self.mount.path}").st_dev
                roots.sort(key=lambda each: each.stat().st_dev == device)
        return self._directory_in(roots[-1])

    # --- the container's own writes ------------------------------------------------------------

    @property
    def is_clean(self) -> bool:
        """Whether all that the container has written is certainly committed."""
        if self.mount.read_only:
            return True
        if not self._is_settled or self.has_undecided:
            return False
        for overlay in self._overlays:
            layer = self._watched.get(overlay)
            if layer is None or overlay.reader.has_restless_files:
                return False
            if self._host.writes.is_touched(layer):
                return False
        return True

    async def settle(self) -> None:
        """Commit before a result counts, unless nothing was written. Raises as ``commit``."""
        if not self.is_clean:
            await self._alone(self._settle)

    async def _settle(self) -> None:
        if self.is_clean or self._is_closing:
            return
        self._is_settled = False
        for overlay in self._overlays:
            if overlay not in self._watched:
                self._watched[overlay] = WatchedLayer(overlay.root.upper, overlay.root.path)
            await asyncio.to_thread(self._host.writes.reset, self._watched[overlay])
        await self._commit(is_automatic=True)
        self._is_settled = True

    # --- others' writes ------------------------------------------------------------------------

    def is_behind(self, version: int) -> bool:
        """Return whether the container lacks changes that were committed up to this version."""
        self._reached = max(self._reached, self._seen)
        return self._reached < version

    async def catch_up(self, version: int | None = None) -> None:
        """Show the container at least this version, or all that has been committed anywhere.

        A file that the container has changed itself stays, and its next commit decides about it.

        Raises:
            ConflictError: a file cannot be replaced, as when it is open for writing.
            Error, OSError: the version cannot be read.
        """
        if version is not None and not self.is_behind(version):
            return
        newest = partial(self._host.newest_version, self.mount.volume_id)
        if version is None or newest() < version:
            await self._parts.writer.wait_current()
        if self.is_behind(newest()):
            self._refuse(await self._alone(self._catch_up_fully))

    async def _catch_up_fully(self) -> Mapping[bytes, str]:
        obstacles = await self._catch_up(self._pid)
        if obstacles or not self._has_left_steps or self.is_clean:
            return obstacles
        # A file that was only opened or touched here can be replaced once a commit has noted that.
        await self._commit(is_draft=True)
        return await self._catch_up(self._pid)

    def _refuse(self, obstacles: Mapping[bytes, str]) -> None:
        for path, why in obstacles.items():
            raise ConflictError(
                f"volume at {self.mount.path} has a newer {path_text(path[1:])},"
                f" which cannot be shown here: {why}",
                hint="let the program that uses this file close it, or start a new container",
            )

    async def catch_up_for_lock(self, version: int) -> None:
        """Catch up to at least a version. Files that stay behind are named, and stop nothing."""
        if self._host.newest_version(self.mount.volume_id) < version:
            await self._parts.writer.wait_current()
        self._notices.not_followed(await self._alone(lambda: self._catch_up(self._pid)))

    async def commit_for_lock(self) -> int:
        """Commit before a lock passes on, and return the newest version.

        It decides no collision, because there is no work here that it could fail.
        """
        await self._alone(partial(self._commit, is_draft=True, is_automatic=True))
        if self._is_closing:
            raise ConflictError("its container has just ended")
        return (await self._parts.writer.newest(self.mount.volume_id))[0]

    def tell(self, text: str) -> None:
        """Give the container's owner a notice about this volume, once."""
        self._notices.tell(text)

    async def follow(self, pid: int, standstill: Standstill) -> None:
        """Show each new version to the container of a process, until cancelled."""
        self.note_running(pid, standstill)
        while True:
            started_s = time.monotonic()
            await self.refresh()
            await asyncio.sleep(max(FOLLOW_EVERY_S, min(time.monotonic() - started_s, PAUSE_S_MAX)))

    @property
    def needs_attention(self) -> bool:
        """Whether ``attend`` has anything to do."""
        return self._is_due or any(e.delivery.has_expired_rounds for e in self._followers.values())

    @property
    def _is_due(self) -> bool:
        return self.is_timed and self.is_behind(self._host.newest_version(self.mount.volume_id))

    async def attend(self) -> None:
        """Catch up if the volume is timed, and delete the files that deliveries have replaced."""
        if self._is_due:
            await self.refresh()
            return
        try:
            await self._alone(self._clear_expired)
        except OSError as error:
            log.warning("replaced files are kept", volume=self.mount.volume_id, why=str(error))

    async def _clear_expired(self) -> None:
        for follower in list(self._followers.values()):
            if follower.delivery.has_expired_rounds:
                await self._clear(follower, is_last=False)

    async def refresh(self, *, is_awaited: bool = False) -> None:
        """Show the newest version, and tell the owner what stands in the way.

        Args:
            is_awaited: first learn of all commits that any host has acknowledged.
        """
        try:
            if is_awaited:
                await self._parts.writer.wait_current()
            self._notices.not_followed(await self._alone(lambda: self._catch_up(self._pid)))
        except (Error, OSError) as error:
            why = error.text if isinstance(error, Error) else error.strerror
            self._notices.tell(f"the changes of others are not shown here yet: {why}")

    async def reload(self, pid: int) -> int:
        """Show the container what others committed; its own changes are committed first.

        Args:
            pid: of a process of the container.

        Raises:
            ConflictError: a newer file cannot be shown, because it is in use in the container.
        """
        await self._commit_with_gang()
        return await self._alone(partial(self._reload if self.follows else self._remount, pid))

    async def _remount(self, pid: int) -> int:
        await self._commit()
        version, _ = await self._parts.writer.newest(self.mount.volume_id)
        if version != self._seen:
            await self._swap(pid, nullcontext())
        return self._seen

    async def _swap(self, pid: int, meanwhile: AbstractAsyncContextManager[object]) -> None:
        new = await self._mounted()
        try:
            await self._record(new)
            source = await asyncio.to_thread(self._source, new)
            async with meanwhile:
                await asyncio.to_thread(self._replace_mount, pid, new.root, source)
        except BaseException:
            await self._on_unused(new)
            await self._discard(new)
            raise
        self._overlays.append(new)
        while len(self._overlays) > 1:
            await self._on_unused(self._overlays[0])
            if not self.mount.read_only:
                # Written between the commit and the swap: committed now, seen at the next reload.
                await self._commit_overlay(self._overlays[0], is_draft=False)
            self._overlays[0].reader.finish()
            await self._discard(self._overlays.pop(0))

    def _replace_mount(self, pid: int, new: RootFS, source: Path) -> None:
        read_only = self.mount.read_only
        try:
            change_inside(pid, source, target=self.mount.path, how="ro" if read_only else "rw")
            if self._live is not None:
                self._live.unmount(lazy=True)
                self._live.mount(new.path, source, read_only=read_only)
        except OSError as error:
            raise _not_reloaded(pid, self.mount.path, error) from error

    async def _reload(self, pid: int) -> int:
        await self._commit()
        await self._parts.writer.wait_current()
        version, _ = await self._parts.writer.newest(self.mount.volume_id)
        self._refuse(await self._catch_up(pid))
        return version

    async def _catch_up(self, pid: int) -> Mapping[bytes, str]:
        """Bring the newest version into the container, and return what stands in the way."""
        version, image = await self._newest()
        obstacles: dict[bytes, str] = {}
        self._has_left_steps = False
        await self._clear_expired()
        for overlay in list(self._overlays):
            follower = await self._follower_of(overlay)
            if overlay.committed.seen == version:
                follower.note_equal(image)
                continue
            await self._look_up_volume()
            steps = await follower.plan(image)
            if (steps is None or follower.is_remount_cheaper(steps)) and await self._remounted(pid):
                return {}
            if steps is None:
                user = await asyncio.to_thread(open_below, pid, self.mount.path)
                raise ConflictError(
                    "they are so many that the volume must be mounted anew, which waits until"
                    f" {path_text(user) or self.mount.path} is no longer in use"
                )
            wanted = [each for each in steps if not self._removes_mount_point(each)]
            outcome = await follower.apply(wanted, image, lambda: not self._is_closing, self.locks)
            self._has_left_steps |= bool(outcome.left)
            if not outcome.left and len(wanted) == len(steps):
                overlay.committed.seen = version
            obstacles |= outcome.obstacles
        if not self._has_left_steps:
            self._reached = max(self._reached, version)
        return obstacles

    def _removes_mount_point(self, step: Step) -> bool:
        """A mount of a deleted directory would never show the one that is made in its place."""
        if step.new is not None or not self.mount.sub_path:
            return False
        return PurePosixPath("/", self.mount.sub_path).is_relative_to(os.fsdecode(step.path))

    async def _remounted(self, pid: int) -> bool:
        """Replace the overlay if no program can notice that, and return whether it was done."""
        if (standstill := self._standstill) is None or time.monotonic() < self._remount_at_s:
            return False
        self._remount_at_s = time.monotonic() + REMOUNT_EVERY_S
        if await asyncio.to_thread(open_below, pid, self.mount.path):
            return False

        @contextlib.asynccontextmanager
        async def at_rest() -> AsyncIterator[None]:
            async with standstill():
                await self._check_committed()
                yield

        try:
            await self._check_committed()
            await self._swap(pid, at_rest())
        except (ConflictError, InvalidError) as error:
            log.debug("a volume keeps its overlay", volume=self.mount.volume_id, why=error.text)
            return False
        self._remount_at_s = 0.0
        return True

    async def _check_committed(self) -> None:
        for overlay in () if self.mount.read_only else self._overlays:
            reading = await self._read(overlay)
            if overlay.reader.changing or (reading is not None and reading.own is not None):
                raise ConflictError("it has changes that are not committed")

    async def _follower_of(self, overlay: VolumeOverlay) -> Follower:
        if overlay not in self._followers:
            parts = self._parts
            self._followers[overlay] = await asyncio.to_thread(
                Follower, overlay, parts.images, parts.fs
            )
        return self._followers[overlay]

    async def _clear(self, follower: Follower, *, is_last: bool) -> None:
        for old, new in await asyncio.to_thread(follower.delivery.clear, is_last=is_last):
            self._notices.rescued(old, new)

    async def _on_mounted(self, overlay: VolumeOverlay) -> None:
        if self.locks is not None:
            self.locks.add_overlay(overlay)
        self._reached = max(self._reached, overlay.committed.seen)
        # Most jobs never need a follower. One that an earlier daemon had must finish its round.
        had_follower = overlay.root.upper.with_name("staging").is_dir()
        if self.follows and (self.expects_deliveries or had_follower):
            with contextlib.suppress(Error, OSError):  # Catching up tries again, and says why.
                await self._follower_of(overlay)

    def _on_committed(self, overlay: VolumeOverlay, own: Node) -> None:
        if overlay in self._followers:
            self._followers[overlay].note_commit(own)

    async def _on_unused(self, overlay: VolumeOverlay) -> None:
        if self.locks is not None:
            self.locks.remove_overlay(overlay)
        if (layer := self._watched.pop(overlay, None)) is not None:
            await asyncio.to_thread(self._host.writes.release, layer)
        if (follower := self._followers.pop(overlay, None)) is not None:
            try:
                await self._clear(follower, is_last=True)
            except OSError as error:
                self._notices.tell(f"the files that others have replaced are not checked: {error}")
            finally:
                follower.delivery.close()


def _not_reloaded(pid: int, target: str, error: OSError) -> Error:
    text = f"volume at {target} cannot be reloaded"
    if error.errno == errno.EBUSY:
        user = open_below(pid, target)
        return ConflictError(
            f"{text}: {user or 'a file in it'} is open",
            hint="close files and leave the directory, then reload",
            path=user,
        )
    return InvalidError(
        f"{text}: {error.strerror}",
        hint="mount it at a path without links and apart from other mounts, such as /data",
    )


def open_below(pid: int, directory: str) -> str:
    """A file below a directory that a process of this container has open; empty: none was found."""
    try:
        namespace = os.readlink(f"/proc/{pid}/ns/mnt")
    except OSError:
        return ""
    for other in filter(str.isdigit, os.listdir("/proc")):
        try:
            if os.readlink(f"/proc/{other}/ns/mnt") != namespace:
                continue
            links = [f"/proc/{other}/cwd"]
            links += [f"/proc/{other}/fd/{fd}" for fd in os.listdir(f"/proc/{other}/fd")]
            names = [os.readlink(link) for link in links]
        except OSError:
            continue  # It has ended.
        for name in names:
            if name == directory or name.startswith(directory.rstrip("/") + "/"):
                return name
    return ""
