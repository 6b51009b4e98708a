"""The directories in which this host keeps its workspaces.

    <data>/workspaces/<id>.<moves>/
        home         the home, as a plain directory
        saved        the newest ``SavedFiles``; the state may lag behind
        published    the newest ones that the state has taken
        stat-cache   tells which files of the home are as in the saved copy
        orphaned     is made when the state no longer names the directory; names the unsaved files

The number of moves is part of the name. So a workspace that comes back to a host begins with its
saved copy, and never with the files that it once left there.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import shutil
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from hostd.clock import scaled
from hostd.errors import BlobError, ConflictError, ContainerStartError, Error, StorageFullError
from hostd.fs import FileSystem, ImageStore
from hostd.fs.garbage import Needed, Secure
from hostd.fs.ownership import Owner
from hostd.ids import now_us
from hostd.log import get_logger
from hostd.model.conflicts import files_text
from hostd.runtime.homes.home_sizes import HomeSizes
from hostd.runtime.homes.saved_directory import ContentCheck, Locate, SavedDirectory
from hostd.runtime.notes import read_note, write_note
from hostd.store import Store
from hostd.store.files.left_homes import ReportLeftHome
from hostd.store.files.workspaces import SavedFiles, SaveWorkspace, WorkspaceRow
from hostd.workspace.job_layers import WorkspaceLayers

log = get_logger(__name__)

TEND_EVERY_S = scaled(30.0)


@dataclass(frozen=True, slots=True)
class Home(SavedDirectory):
    """The directory of one workspace. Its methods block."""

    files_name = "home"

    def saved(self) -> SavedFiles:
        """Return the newest copy that this host has made."""
        return read_note(self.directory / "saved", SavedFiles) or SavedFiles()

    def note(self, saved: SavedFiles) -> None:
        """Remember a copy whose content is on this host's disk."""
        write_note(self.directory / "saved", saved)

    def note_published(self, row: WorkspaceRow) -> None:
        """Remember that the state has this host's newest copy, if it has."""
        saved, place = self.saved(), self.directory / "published"
        if saved.at_us == row.saved.at_us and read_note(place, SavedFiles) != saved:
            write_note(place, saved)

    def unpublished_files(self) -> str:
        """Return the names of the files that have changed since the state's copy, as a phrase."""
        published = read_note(self.directory / "published", SavedFiles) or SavedFiles()
        if published.after_run and published == self.saved():
            return ""
        newer = []
        for above, directories, files in os.walk(self.path):
            if above == str(self.path) and ".cache" in directories:
                directories.remove(".cache")
            for path in (os.path.join(above, name) for name in files):
                with contextlib.suppress(OSError):  # Its path is too long.
                    if (changed_us := os.lstat(path).st_ctime_ns // 1000) > published.as_of_us:
                        newer.append((changed_us, "~" + path.removeprefix(str(self.path))))
        return files_text([path for _, path in sorted(newer, reverse=True)])

    def give_to(self, owner: Owner) -> None:
        """Hand the files over if the workspace has run with other ids before."""
        top = self.path.stat()
        if (top.st_uid, top.st_gid) != owner:
            self.give(owner, lambda uid: uid == top.st_uid)


class Homes:
    """Creates homes, brings their saved copies into the state, and removes the orphaned ones."""

    def __init__(
        self,
        sizes: HomeSizes,
        *,
        make_room_for_start: Callable[[], Awaitable[None]],
        store: Store,
        fs: FileSystem,
        images: ImageStore,
        host_name: Callable[[], str],
        secure: Secure,
        locate: Locate,
    ) -> None:
        """``secure`` returns when enough hosts have an image."""
        self._noting = asyncio.Lock()
        self.in_use: dict[Home, asyncio.Event] = {}
        """The homes of running workspaces, each with the event of that run's end."""
        self.savers: dict[Home, Callable[[], Awaitable[str]]] = {}
        """For each running workspace, a function that saves its files and returns what failed."""
        self._copying: list[Home] = []
        self.make_room_for_start = make_room_for_start
        self.sizes = sizes
        self._directory = sizes.directory
        self.checks = defaultdict[Home, ContentCheck](lambda: ContentCheck.asking(locate))
        self._store = store
        self._fs = fs
        self._images = images
        self._host_name = host_name
        self._secure = secure
        self.layers = WorkspaceLayers(store, fs, images, secure)

    def of(self, workspace_id: str, moves: int) -> Home:
        """Return the directory of a workspace, which may not exist yet."""
        return Home(self._directory / f"{workspace_id}.{moves}")

    @contextmanager
    def copying(self, home: Home) -> Iterator[None]:
        """Mark work that grows with a home, so that a start or a stop waits for it."""
        self._copying.append(home)
        try:
            yield
        finally:
            self._copying.remove(home)

    def is_copying(self, home: Home) -> bool:
        """Return whether such work is under way."""
        return home in self._copying

    async def prepare(self, home: Home, saved: SavedFiles) -> SavedFiles:
        """Make sure that the home is here, and return the newer of the host's copy and this one.

        Raises:
            Error: the saved copy cannot be fetched, or does not fit on the disk.
        """
        await asyncio.to_thread(self._directory.mkdir, 0o700, exist_ok=True)
        await asyncio.to_thread(home.directory.mkdir, 0o700, exist_ok=True)
        saved = max(home.saved(), saved, key=lambda each: each.at_us)
        if home.path.is_dir():
            return saved
        if saved.home is None:
            await asyncio.to_thread(home.path.mkdir, 0o750)
            return saved
        try:
            with self.copying(home):
                await home.restore(self._fs, self._images, saved.home)
        except (BlobError, StorageFullError, OSError) as error:
            if isinstance(error, BlobError | TimeoutError):
                raise
            raise ContainerStartError(
                f"its home cannot be copied onto this host: {error!s:.300}",
                hint="hostctl disk shows what fills the host; or move the workspace to another",
            ) from error
        return saved

    async def save_now(self, home: Home) -> None:
        """Make this host's copy of a workspace current.

        Raises:
            ConflictError: its files cannot be saved.
        """
        if (save := self.savers.get(home)) is not None:
            if problem := await save():
                raise ConflictError(problem)
        elif not home.saved().after_run:
            raise ConflictError(
                "the workspace's last run ended without being saved, so its newest files are only"
                f" in {home.path} on host {self._host_name()} so far"
            )

    async def publish(self, home: Home) -> None:
        """Bring the host's newest copy onto enough hosts and into the state."""
        saved = home.saved()
        workspace_id, _, moves = home.directory.name.partition(".")
        row = await self._store.workspaces.get(workspace_id)
        named = (row.saved.root, row.saved.home) if row is not None else (None, None)
        for image, after in zip((saved.root, saved.home), named, strict=True):
            if image is not None and image != after:
                await self._secure(image, after=after, writer=workspace_id)
        await self._store.propose(
            SaveWorkspace(at_us=saved.at_us, id=workspace_id, moves=int(moves), saved=saved)
        )
        if (row := await self._store.workspaces.get(workspace_id)) is not None:
            await self._note_published(home, row)

    async def _note_published(self, home: Home, row: WorkspaceRow) -> None:
        async with self._noting:  # Two threads would share the note's temporary file.
            await asyncio.to_thread(home.note_published, row)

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
        row, mark = await self._store.workspaces.get(workspace_id), home.orphan_mark
        if row is not None:
            await self._note_published(home, row)
        if row is not None and str(row.moves) == moves:
            await asyncio.to_thread(mark.unlink, missing_ok=True)
            if home.saved().at_us > row.saved.at_us:
                await self.publish(home)
        elif home not in self.in_use and await self._store.workspaces.was_purged(workspace_id):
            await asyncio.to_thread(shutil.rmtree, home.directory)
            self.checks.pop(home, None)
        elif home not in self.in_use and (not mark.exists() or home.has_expired()):
            await self._store.barrier()  # A host that is cut off does not judge by its old state.
            if await self._store.workspaces.get(workspace_id) != row:
                return
            if mark.exists():
                await asyncio.to_thread(shutil.rmtree, home.directory)
                self.checks.pop(home, None)
            else:
                names = "" if row is None else await self._report(home, row, int(moves))
                await asyncio.to_thread(mark.write_text, names)

    async def _report(self, home: Home, row: WorkspaceRow, moves: int) -> str:
        """Tell the state of files that a move has left behind, and return their names."""
        if files := await asyncio.to_thread(home.unpublished_files):
            await self._store.propose(
                ReportLeftHome(
                    at_us=now_us(),
                    workspace_id=row.id,
                    moves=moves,
                    host=self._host_name(),
                    path=str(home.path),
                    files=files,
                )
            )
        return files
