"""A volume in a container: commits while it runs, reload, the last commit at its end.

    <run>/rootfs/<container>-v<n>-<serial>   overlay: a writable layer over the newest version
    bound to ``path`` in the container

A commit reads the writable layer and puts what is new in it over the newest version. The container
keeps its view, unless others committed meanwhile: then a new overlay takes the place of the old one
as soon as no file in it is open (``reload``).

What was committed of a writable layer is noted beside it. So the next daemon commits only what is
new: it brings back no file that others have replaced since, and knows which ones were deleted.
"""

from __future__ import annotations

import asyncio
import errno
import math
import os
import time
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hostd.backoff import backoff_s
from hostd.clock import Clock, scaled
from hostd.errors import (
    ConflictError,
    ContainerStartError,
    Error,
    InvalidError,
    NotFoundError,
    QuotaExceededError,
)
from hostd.fs.ownership import Owner
from hostd.fs.writable import LayerReader, changes_of
from hostd.ids import ImageId
from hostd.log import get_logger
from hostd.model import VolumeMount
from hostd.runtime.oci import rootfs as roots
from hostd.runtime.spec import BindMount
from hostd.runtime.volumes.committed import Committed
from hostd.runtime.volumes.deferred_commits import NO_LEADER, DeferredCommits
from hostd.runtime.volumes.live_mount import LiveMount, change_inside
from hostd.runtime.volumes.unsaved import keep_unsaved
from hostd.runtime.volumes.volumes import VolumeWriter

if TYPE_CHECKING:
    from hostd.fs import CAS, FileSystem, RootFS

log = get_logger(__name__)

COMMIT_EVERY_S: Final = scaled(5.0)
READ_SHARE: Final = 20
"""Reading the writable layer takes at most one part in so many of the time."""
LAST_TRIES: Final = 6
LAST_PAUSE_S: Final = 1.0
"""Doubles: the last commit is tried for a minute."""


@dataclass(frozen=True, slots=True, kw_only=True)
class VolumeParts:
    """What volumes in containers need of the daemon."""

    fs: FileSystem
    cas: CAS
    writer: VolumeWriter
    clock: Clock
    deferred: DeferredCommits
    data_dir: Path


@dataclass(frozen=True, slots=True)
class _Overlay:
    """One version of the volume below a writable layer."""

    root: RootFS
    committed: Committed
    reader: LayerReader
    version: tuple[int, ImageId]
    """Its number and image when it was mounted."""


class AttachedVolume:
    """One volume in one container; on the daemon's loop."""

    def __init__(
        self,
        container_id: str,
        name: str,
        mount: VolumeMount,
        parts: VolumeParts,
        *,
        is_shifted: bool = False,
        owner: Owner | None = None,
    ) -> None:
        self.mount = mount
        self._container_id = container_id
        self._name = name
        self._parts = parts
        self._is_shifted = is_shifted
        self._owner = owner
        self._lock = asyncio.Lock()
        """Held by commits and reloads: one at a time."""
        self._overlays: list[_Overlay] = []
        """One. When a reload broke off there are more, and the container may have any of them."""
        self._roots_made = 0
        self._live: LiveMount | None = None
        self._is_propagated = False
        self.first_version: tuple[int, ImageId] | None = None
        """The number and image with which the container began; None after an adoption."""
        self.due_at = time.monotonic() + COMMIT_EVERY_S

    async def open(self) -> BindMount:
        """Mount the newest version; what the container gets bound."""
        self._overlays = [overlay := await self._mounted()]
        self.first_version = overlay.version
        source = await asyncio.to_thread(self._source, overlay)
        self._parts.fs.stat_ahead(overlay.root, source, volume=self.mount.volume_id)
        return BindMount(source=source, target=self.mount.path, read_only=self.mount.read_only)

    async def show_at(self, place: LiveMount, *, is_propagated: bool) -> None:
        """Mount it there too; if that is propagated, the container needs no bind. OSError."""
        (overlay,) = self._overlays
        self.shown_at(place, is_propagated=is_propagated)
        source = await asyncio.to_thread(self._source, overlay)
        await asyncio.to_thread(place.mount, overlay.root, source, read_only=self.mount.read_only)

    def shown_at(self, place: LiveMount, *, is_propagated: bool) -> None:
        """It is mounted there too, and reloads must see to that."""
        self._live, self._is_propagated = place, is_propagated

    async def adopt(self, roots: Sequence[str]) -> bool:
        """Go on with what an earlier daemon mounted, among these roots; False: it is lost."""
        prefix = f"{self._name}-"
        for serial in sorted(int(n.removeprefix(prefix)) for n in roots if n.startswith(prefix)):
            self._roots_made = serial
            if (root := self._parts.fs.adopt_rootfs(f"{prefix}{serial}")) is not None:
                self._owner = root.owner
                committed = await asyncio.to_thread(Committed.read, root.upper)
                self._overlays.append(self._overlay(root, root.images[0], committed))
        return bool(self._overlays)

    @property
    def _seen(self) -> int:
        """The version that the container sees; -1: none exactly."""
        return self._overlays[0].committed.seen if len(self._overlays) == 1 else -1

    async def _mounted(self) -> _Overlay:
        version, image = await self._parts.writer.newest(self.mount.volume_id)
        self._roots_made += 1
        name = f"{self._name}-{self._roots_made}"
        plain = await self._parts.fs.plain_image(image)
        root = await self._parts.fs.mount_rootfs(
            name,
            [plain],
            plain_upper=not self.mount.read_only,
            is_shifted=self._is_shifted,
            owner=self._owner,
        )
        return self._overlay(root, image, Committed(root.upper, version))

    def _overlay(self, root: RootFS, image: ImageId, committed: Committed) -> _Overlay:
        below = partial(self._parts.writer.node_at, image)
        reader = LayerReader(
            root.upper, self._parts.cas, below, is_owned=root.owner is not None, root=root.path
        )
        return _Overlay(root, committed, reader, (committed.seen, image))

    @property
    def uppers(self) -> list[Path]:
        """Its writable layers."""
        return [overlay.root.upper for overlay in self._overlays]

    def _source(self, overlay: _Overlay) -> Path:
        """Prepare the directory of the volume that the container gets; blocking."""
        overlay.committed.note()
        root = overlay.root
        if not self.mount.sub_path:
            return root.path
        with roots.opened(root.path) as root_fd:
            path = "/" + self.mount.sub_path
            roots.make_directory(root_fd, path, owner=root.owner_id)
        # Nobody else writes here before the container starts.
        found = Path(os.path.realpath(root.path / self.mount.sub_path))
        if not found.is_relative_to(root.path) or not found.is_dir():
            raise ContainerStartError(f"{self.mount.sub_path} is no directory of the volume")
        return found

    # --- commits -------------------------------------------------------------------------------

    async def commit(self, *, is_draft: bool = False) -> int:
        """Make what the container wrote durable and visible to others; the newest version.

        Raises:
            NotFoundError: the volume was deleted.
            StorageFullError: no space is left.
        """
        async with self._lock:
            return await self._commit(is_draft=is_draft)

    async def _commit(self, *, is_draft: bool = False) -> int:
        version = self._seen
        if not self.mount.read_only:
            for overlay in self._overlays:
                version = await self._commit_overlay(overlay, is_draft=is_draft)
        return version

    async def _commit_overlay(self, overlay: _Overlay, *, is_draft: bool) -> int:
        committed, now_ns = overlay.committed, self._parts.clock.wall_us() * 1000
        started = time.monotonic()
        update = await asyncio.to_thread(overlay.reader.read, committed.told, now_ns=now_ns)
        changes = await asyncio.to_thread(changes_of, committed.told, update)
        took_s = time.monotonic() - started
        self.due_at = time.monotonic() + max(COMMIT_EVERY_S, READ_SHARE * took_s)
        if changes is None or (not changes.children and committed.told.implicit):
            overlay.reader.confirm()
            if not committed.is_noted:
                await asyncio.to_thread(committed.renew_note)
            return committed.seen
        done = await self._parts.writer.change(
            self.mount.volume_id, lambda _: changes, writer=self._container_id, is_draft=is_draft
        )
        committed.advance(update, done.version if done.base == committed.seen else -1)
        overlay.reader.confirm()
        await asyncio.to_thread(committed.renew_note)
        return done.version

    async def close(self) -> list[str]:
        """After the container's end: the last commit, then all goes but what it failed to save."""
        async with self._lock:
            is_saved = await self._commit_at_last()
            left = []
            while self._overlays:
                root = self._overlays.pop().root
                await self._parts.fs.unmount_rootfs(root, keep_upper=not is_saved)
                if not is_saved:
                    left.append(await self._keep(root))
            await self._parts.deferred.wait(self._container_id)
            return left

    async def _keep(self, root: RootFS) -> str:
        """Where a writable layer that could not be committed lies from now on."""
        try:
            place = await asyncio.to_thread(keep_unsaved, root, self._parts.data_dir)
            kept = str(place)
        except OSError:
            kept = f"{root.upper} until hostd restarts"
        log.error("changes of a volume were not committed", kept=kept)
        return kept

    async def _commit_or_defer(self) -> None:
        try:
            await self._commit()
        except NO_LEADER:
            for overlay in self._overlays:
                told, now_ns = overlay.committed.told, self._parts.clock.wall_us() * 1000
                update = await asyncio.to_thread(overlay.reader.read, told, now_ns=now_ns)
                if (changes := await asyncio.to_thread(changes_of, told, update)) is not None:
                    await self._parts.deferred.add(
                        self.mount.volume_id, self._container_id, changes, at_ns=now_ns
                    )

    async def _commit_at_last(self) -> bool:
        for overlay in self._overlays:
            overlay.reader.finish()  # A mapped file's last writes may not show in its times.
        for attempt in range(LAST_TRIES):
            try:
                await self._commit_or_defer()
            except NotFoundError:
                return True  # The volume was deleted: its files are wanted no more.
            except (Error, OSError) as error:
                log.warning("volume not committed", volume=self.mount.volume_id, error=str(error))
                if isinstance(error, QuotaExceededError):
                    break  # Waiting does not help.
                await asyncio.sleep(backoff_s(attempt + 1, LAST_PAUSE_S, math.inf))
            else:
                return True
        return False

    # --- reload --------------------------------------------------------------------------------

    async def reload(self, pid: int) -> int:
        """Show the container what others committed; its own changes are committed first.

        Args:
            pid: of a process of the container.

        Raises:
            ConflictError: a file of the volume is open in the container.
        """
        async with self._lock:
            await self._commit()
            version, _ = await self._parts.writer.newest(self.mount.volume_id)
            if version != self._seen:
                await self._swap(pid)
            return self._seen

    async def _swap(self, pid: int) -> None:
        new = await self._mounted()
        try:
            source = await asyncio.to_thread(self._source, new)
            await asyncio.to_thread(self._replace_mount, pid, new.root, source)
        except BaseException:
            await self._parts.fs.unmount_rootfs(new.root)
            raise
        self._overlays.append(new)
        while len(self._overlays) > 1:
            if not self.mount.read_only:
                # Written between the commit and the swap: committed now, seen at the next reload.
                await self._commit_overlay(self._overlays[0], is_draft=False)
            self._overlays[0].reader.finish()
            await self._parts.fs.unmount_rootfs(self._overlays.pop(0).root)

    def _replace_mount(self, pid: int, new: RootFS, source: Path) -> None:
        read_only = self.mount.read_only
        try:
            if not self._is_propagated:
                change_inside(pid, source, target=self.mount.path, how="ro" if read_only else "rw")
            if self._live is not None:
                self._live.unmount(lazy=not self._is_propagated)
                self._live.mount(new, source, read_only=read_only)
        except OSError as error:
            raise _not_reloaded(pid, self.mount.path, error) from error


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
