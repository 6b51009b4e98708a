"""The directories in which this host keeps its workspaces.

    <data>/workspaces/<id>.<moves>/home       the home, as a plain directory
    <data>/workspaces/<id>.<moves>/saved      the newest ``SavedFiles``; the state may lag behind
    <data>/workspaces/<id>.<moves>/orphaned   is made when the state no longer names the directory

The number of moves is part of the name. So a workspace that comes back to a host begins with its
saved copy, and never with the files that it once left there.
"""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from hostd.clock import scaled
from hostd.errors import ContainerStartError, Error
from hostd.fs import FileSystem
from hostd.fs.durable import syncfs
from hostd.fs.garbage import Needed
from hostd.fs.ownership import Owner
from hostd.ids import ImageId, new_id, now_us
from hostd.log import get_logger
from hostd.runtime.allocation import finish_in_thread
from hostd.runtime.notes import read_note, write_note
from hostd.store import Store
from hostd.store.workspaces import SavedFiles, SaveWorkspace

log = get_logger(__name__)

TEND_EVERY_S = scaled(30.0)
ORPHAN_KEPT_S = 86_400
"""After a forced move, an administrator has this long to rescue what was not saved."""


@dataclass(frozen=True, slots=True)
class Home:
    """The directory of one workspace. Its methods block."""

    directory: Path

    @property
    def path(self) -> Path:
        """The directory that the workspace has as its home."""
        return self.directory / "home"

    def saved(self) -> SavedFiles:
        """Return the newest copy that this host has made."""
        return read_note(self.directory / "saved", SavedFiles) or SavedFiles()

    def note(self, saved: SavedFiles) -> None:
        """Remember a copy whose content is on this host's disk."""
        write_note(self.directory / "saved", saved)

    def make(self, copy: Path | None) -> None:
        """Create the home with the files below ``copy``. It appears whole or not at all."""
        partial = self.directory / "partial"
        shutil.rmtree(partial, ignore_errors=True)
        if copy is None:
            partial.mkdir(0o750)
        else:
            owner = copy.stat()
            shutil.copytree(copy, partial, symlinks=True)
            _give(partial, None, Owner(owner.st_uid, owner.st_gid))
            fd = os.open(partial, os.O_RDONLY | os.O_CLOEXEC)
            try:
                syncfs(fd)
            finally:
                os.close(fd)
        partial.rename(self.path)

    def give_to(self, owner: Owner) -> None:
        """Hand the files over if the workspace has run with other ids before."""
        top = self.path.stat()
        if (top.st_uid, top.st_gid) != owner:
            _give(self.path, top.st_uid, owner)


def _give(top: Path, old_uid: int | None, owner: Owner) -> None:
    """Change the owner of all files, or of one user's. The top is last, so this can be resumed."""
    for _, directories, files, parent in os.fwalk(top):
        for name in (*directories, *files):
            if old_uid in (None, os.lstat(name, dir_fd=parent).st_uid):
                os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
    os.chown(top, *owner)


class Homes:
    """Creates homes, brings their saved copies into the state, and removes the orphaned ones."""

    def __init__(
        self,
        directory: Path,
        *,
        store: Store,
        fs: FileSystem,
        secure: Callable[[ImageId], Awaitable[None]],
    ) -> None:
        """``secure`` returns when enough hosts have an image."""
        self.in_use: dict[Home, asyncio.Event] = {}
        """The homes of running workspaces, each with the event of that run's end."""
        self._directory = directory
        self._store = store
        self._fs = fs
        self._secure = secure

    def of(self, workspace_id: str, moves: int) -> Home:
        """Return the directory of a workspace, which may not exist yet."""
        return Home(self._directory / f"{workspace_id}.{moves}")

    async def prepare(self, home: Home, saved: SavedFiles) -> SavedFiles:
        """Make sure that the home is here, and return the newer of the host's copy and this one.

        Raises:
            Error: the saved copy cannot be fetched, or does not fit on the disk.
        """
        self._directory.mkdir(0o700, exist_ok=True)
        home.directory.mkdir(0o700, exist_ok=True)
        saved = max(home.saved(), saved, key=lambda each: each.at_us)
        if home.path.is_dir():
            return saved
        if saved.home is None:
            home.make(None)
            return saved
        image = await self._fs.plain_image(saved.home)
        await self._fs.complete_image(image)
        copy = await self._fs.mount_rootfs(new_id("home"), [image])
        try:
            await finish_in_thread(lambda: home.make(copy.path))
        except OSError as error:
            await asyncio.to_thread(shutil.rmtree, home.directory, ignore_errors=True)
            raise ContainerStartError(
                f"its home cannot be copied onto this host: {error!s:.300}",
                hint="hostctl disk shows what fills the host; or move the workspace to another",
            ) from error
        finally:
            await self._fs.unmount_rootfs(copy)
        return saved

    async def publish(self, home: Home) -> None:
        """Bring the host's newest copy onto enough hosts and into the state."""
        saved = home.saved()
        workspace_id, _, moves = home.directory.name.partition(".")
        for image in filter(None, (saved.root, saved.home)):
            await self._secure(image)
        await self._store.propose(
            SaveWorkspace(at_us=saved.at_us, id=workspace_id, moves=int(moves), saved=saved)
        )

    async def needed(self) -> Needed:
        """Return the copies that the state may not name yet (``fs.garbage.GarbageRoots``)."""
        copies = [each.saved() for each in self._all()]
        return Needed(images=frozenset(i for e in copies for i in (e.root, e.home) if i))

    async def run(self) -> None:
        """Look after every directory from time to time, until cancelled."""
        while True:
            for home in self._all():
                try:
                    await self._tend(home)
                except (Error, OSError) as error:
                    log.warning("a workspace is not saved", at=home.directory.name, why=str(error))
            await asyncio.sleep(TEND_EVERY_S)

    def _all(self) -> list[Home]:
        return [Home(each) for each in self._directory.glob("ws-*.*")]

    async def _tend(self, home: Home) -> None:
        workspace_id, _, moves = home.directory.name.partition(".")
        row, mark = await self._store.workspaces.get(workspace_id), home.directory / "orphaned"
        now_s = now_us() / 1e6
        if row is not None and str(row.moves) == moves:
            mark.unlink(missing_ok=True)
            if home.saved().at_us > row.saved.at_us:
                await self.publish(home)
        elif not mark.exists():
            mark.touch()
        elif now_s - mark.stat().st_mtime > ORPHAN_KEPT_S and home not in self.in_use:
            await self._store.barrier()  # A host that is cut off does not judge by its old state.
            if await self._store.workspaces.get(workspace_id) == row:
                await asyncio.to_thread(shutil.rmtree, home.directory)
