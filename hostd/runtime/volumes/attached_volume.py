"""A volume in a workspace, which shows what others commit without being asked.

Their changes are put into the mounted overlay (``fs/following``). So all programs of the workspace
keep one view, also those that have a file open or their working directory there, and so do the
commands that borrow GPUs. Only for very large changes is the overlay replaced, if nobody uses it.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import os
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from functools import cached_property, partial
from pathlib import Path
from typing import Final

from hostd.errors import ConflictError, Error, InvalidError
from hostd.fs import Node, RootFS
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model.conflicts import path_text
from hostd.runtime.volumes.committing_volume import CommittingVolume
from hostd.runtime.volumes.follower import Follower
from hostd.runtime.volumes.live_mount import change_inside
from hostd.runtime.volumes.volume_overlay import VolumeOverlay

log = get_logger(__name__)

FOLLOW_EVERY_S: Final = 0.5
PAUSE_S_MAX: Final = 2.0
"""After a slow round the pause is as long as that round, up to this."""
REMOUNT_EVERY_S: Final = 10.0
"""An overlay that could not be replaced is left in peace for so long."""
Standstill = Callable[[], AbstractAsyncContextManager[object]]
"""Pauses all programs of the container. Raises ConflictError if another container shares it."""


class AttachedVolume(CommittingVolume):
    """One volume in one workspace; on the daemon's loop."""

    _pid = 0
    _remount_at_s = 0.0
    _standstill: Standstill | None = None

    @cached_property
    def _followers(self) -> dict[VolumeOverlay, Follower]:
        return {}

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

    async def follow(self, pid: int, standstill: Standstill) -> None:
        """Show each new version to the container of a process, until cancelled."""
        self._pid, self._standstill = pid, standstill
        while True:
            started_s = time.monotonic()
            await self.refresh()
            await asyncio.sleep(max(FOLLOW_EVERY_S, min(time.monotonic() - started_s, PAUSE_S_MAX)))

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
            if isinstance(error, Error) and error.fields.get("is_overtaken"):
                return  # The workspace is stopping.
            why = error.text if isinstance(error, Error) else error.strerror
            self._notices.tell(f"the changes of others are not shown here yet: {why}")

    async def reload(self, pid: int) -> int:
        """Show the container what others committed; its own changes are committed first.

        Args:
            pid: of a process of the container.

        Raises:
            ConflictError: a file of the volume is open in the container.
        """
        try:
            return await self._alone(partial(self._reload if self.follows else self._remount, pid))
        except ConflictError as error:
            if not error.fields.get("is_overtaken"):
                raise
            # An error would keep the program from saving its checkpoint.
            self._notices.tell(error.text)
            return self._seen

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
            if not self._is_propagated:
                change_inside(pid, source, target=self.mount.path, how="ro" if read_only else "rw")
            if self._live is not None:
                self._live.unmount(lazy=not self._is_propagated)
                self._live.mount(new.path, source, read_only=read_only)
        except OSError as error:
            raise _not_reloaded(pid, self.mount.path, error) from error

    async def _reload(self, pid: int) -> int:
        await self._commit()
        await self._parts.writer.wait_current()
        version, _ = await self._parts.writer.newest(self.mount.volume_id)
        for path, why in (await self._catch_up(pid)).items():
            raise ConflictError(
                f"volume at {self.mount.path} is reloaded except for {path_text(path[1:])}: {why}"
            )
        return version

    async def _catch_up(self, pid: int) -> Mapping[bytes, str]:
        """Bring the newest version into the container, and return what stands in the way."""
        version, image = await self._newest()
        obstacles: dict[bytes, str] = {}
        for overlay in list(self._overlays):
            follower = await self._follower_of(overlay)
            if follower.delivery.has_expired_rounds:
                await self._clear(follower, is_last=False)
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
            outcome = await follower.apply(steps, image, lambda: not self._is_closing)
            if not outcome.left:
                overlay.committed.seen = version
            obstacles |= outcome.obstacles
        return obstacles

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
        if self.follows:
            with contextlib.suppress(Error, OSError):  # ``follow`` tries again, and says why.
                await self._follower_of(overlay)

    def _on_committed(self, overlay: VolumeOverlay, own: Node) -> None:
        if overlay in self._followers:
            self._followers[overlay].note_commit(own)

    async def _on_unused(self, overlay: VolumeOverlay) -> None:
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
