"""Saves the home and the packages of a workspace whose run has ended without a complete save."""

from __future__ import annotations

from functools import partial

from hostd.errors import BlobMissingError, ConflictError, Error, InvalidError
from hostd.fs import FileSystem, ImageStore, RootFS
from hostd.fs.streaming.blocking import BlockingReader
from hostd.ids import now_us
from hostd.log import get_logger
from hostd.runtime.finishing import finish_in_thread
from hostd.runtime.saving.source import LayerOrigin, LayerSource
from hostd.runtime.saving.sources.volume_layer import NOT_SYNCED
from hostd.store import Store
from hostd.workspace.homes import Homes
from hostd.workspace.saving import WorkspaceSaver
from hostd.workspace.torn_files import keep_shrunk

log = get_logger(__name__)


class WorkspaceOrigin(LayerOrigin, frozen=True, kw_only=True):
    """The record of a workspace's layer. It stands for the home too."""

    moves: int
    placed: tuple[str, ...]
    """The paths of the root that hostd has made for this run."""


class WorkspaceFiles(LayerSource):
    """The files of one run. The next run on this host takes them over before it starts."""

    def __init__(
        self,
        store: Store,
        fs: FileSystem,
        images: ImageStore,
        homes: Homes,
        root: RootFS,
        origin: WorkspaceOrigin,
    ) -> None:
        super().__init__(fs, root, origin)
        self.saver: WorkspaceSaver | None = None
        self._store = store
        self._image_store = images
        self._homes = homes
        self._home = homes.of(origin.subject.id, origin.moves)
        self._origin = origin

    async def save(self) -> None:
        """Store the files, and publish as much of them as could be stored."""
        if not await self._is_wanted():
            return
        row = await self._store.workspaces.get(self.subject.id)
        if row is not None and row.deleted_at_us:
            await self.save_root()  # Its home stays on this host for as long as it can be restored.
            problem = ""
        else:
            problem = await self.store_files(is_last=True)
        await self._homes.publish(self._home)
        if problem:
            raise ConflictError(problem)

    async def save_root(self) -> None:
        """Store only the changes to the image, from which the next run starts."""
        if await self._is_wanted():
            saver = await self._saver()
            await finish_in_thread(partial(saver.save_last_root, now_us()))

    async def store_files(self, *, is_last: bool, is_awaited: bool = False) -> str:
        """Store the files on this host, and return what ``WorkspaceSaver.save`` returns."""
        save = partial(
            (await self._saver()).save,
            now_us(),
            blob_losses=self._fs.blob_losses(),
            after_run=self.subject.container_id if is_last else "",
            is_awaited=is_awaited,
        )
        with self._homes.sizes.while_saving(self._home.directory.name):
            return await finish_in_thread(save)

    async def _is_wanted(self) -> bool:
        """Return whether the workspace still lacks these files. Raises InvalidError."""
        row, run = await self._store.workspaces.get(self.subject.id), self.subject.container_id
        if row is None or row.saved.after_run == run or not self._home.path.is_dir():
            return False
        if row.moves != self._origin.moves:
            return False  # Its owner has given them up by a forced move. ``Homes`` keeps the home.
        if row.last_run > run:
            return False  # A later run has taken them over, and only their deletion was undone.
        if self.is_recovered and not self.root.is_durable:
            raise InvalidError(NOT_SYNCED)
        if row.saved.at_us > self._home.saved().at_us:  # A power cut has undone the host's note.
            self._home.note(row.saved)
        return True

    async def _keep_shrunk(self) -> None:
        saved, upper = self._home.saved(), self.root.upper
        reader, run = BlockingReader(self._fs.reader), self.subject.container_id
        try:
            for image in filter(None, (saved.home, saved.root)):
                await self._fs.have_index(image)
            await finish_in_thread(
                partial(keep_shrunk, self._home, upper, self._image_store, reader, run=run)
            )
        except (Error, OSError) as error:  # The workspace must start all the same.
            log.warning("torn files were not looked for", id=self.subject.id, why=str(error))

    async def _saver(self) -> WorkspaceSaver:
        await self.fetch_lost_indexes()
        if self.saver is None:
            root, home = await self.readable_root(), self._home
            if len(root.images) < len(self._origin.images):
                raise BlobMissingError("no host that answers has the workspace's image")
            if self.is_recovered:  # This must come before any save replaces the good copies.
                await self._keep_shrunk()
            check = self._homes.checks[home]
            self.saver = await finish_in_thread(
                partial(WorkspaceSaver, self._image_store, root, home, self._origin.placed, check)
            )
        return self.saver
