"""A volume in a workspace, which shows what others commit without being asked.

Their changes are put into the mounted overlay (``fs/following``). So all programs of the workspace
keep one view, also those that have a file open or their working directory there, and so do the
commands that borrow GPUs. Only for very large changes is the overlay replaced, if nobody uses it.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import cached_property
from pathlib import Path
from typing import Final

from hostd.errors import ConflictError, Error, InvalidError
from hostd.fs import Node
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model.conflicts import path_text
from hostd.runtime.volumes.attached_volume import AttachedVolume, open_below
from hostd.runtime.volumes.follower import Follower
from hostd.runtime.volumes.volume_overlay import VolumeOverlay

log = get_logger(__name__)

FOLLOW_EVERY_S: Final = 0.5
PAUSE_S_MAX: Final = 2.0
"""After a slow round the pause is as long as that round, up to this."""
REMOUNT_EVERY_S: Final = 10.0
"""An overlay that could not be replaced is left in peace for so long."""
Standstill = Callable[[], AbstractAsyncContextManager[object]]
"""Pauses all programs of the container. Raises ConflictError if another container shares it."""


class FollowedVolume(AttachedVolume):
    """One volume in one workspace; on the daemon's loop."""

    follows = True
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
        with contextlib.suppress(Error, OSError):  # ``follow`` tries again, and tells the owner.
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
