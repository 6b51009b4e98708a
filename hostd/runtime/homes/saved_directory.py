"""A plain directory of this host that is saved into the store: a home, or a live volume."""

from __future__ import annotations

import asyncio
import os
import shutil
import time
from collections.abc import Callable, Collection, Coroutine
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar, Final

from hostd.clock import retention_time_us, scaled
from hostd.errors import Error
from hostd.fs import FileSystem, ImageStore
from hostd.fs.durable import syncfs
from hostd.fs.ownership import Owner
from hostd.fs.saving.directory_saver import DirectorySaver
from hostd.fs.saving.restoring import restore_tree
from hostd.fs.streaming.blocking import BlockingReader
from hostd.fs.versions.patching import tree_with_pieces
from hostd.ids import Digest, ImageId, now_us
from hostd.runtime.finishing import finish_in_thread

LOCATE_S: Final = 600.0
"""Asking the lab for a million blobs takes less than a minute."""
CHECK_EVERY_S: Final = scaled(3_600.0)
"""While blobs are being deleted on the host, a directory's are checked so often."""
ORPHAN_KEPT_S: Final = 86_400
"""A directory is kept so long after the state has let go. One with unsaved files stays."""

Locate = Callable[[Collection[Digest]], Coroutine[Any, Any, set[Digest]]]


@dataclass(slots=True)
class ContentCheck:
    """When this daemon has last checked that the store has all blobs of a saved directory."""

    blob_losses: int | None = None
    due_s: float = 0.0
    locate: Callable[[Collection[Digest]], Collection[Digest]] = lambda _: ()
    """Returns those of some blobs that other hosts have. Blocks."""

    @classmethod
    def asking(cls, locate: Locate) -> ContentCheck:
        """Return a check that asks other hosts through the running event loop."""
        loop = asyncio.get_running_loop()

        def ask(blobs: Collection[Digest]) -> set[Digest]:
            return asyncio.run_coroutine_threadsafe(locate(blobs), loop).result(LOCATE_S)

        return cls(locate=ask)

    def save(
        self, saver: DirectorySaver, blob_losses: int, *, is_last: bool, is_awaited: bool = False
    ) -> ImageId:
        """Save a directory, with a check of its content if that is due. Blocks."""
        started_s = time.monotonic()
        checks = blob_losses != self.blob_losses and (is_last or started_s >= self.due_s)
        image = saver.save(checks_content=checks, is_awaited=is_awaited)
        if checks:
            self.blob_losses, self.due_s = blob_losses, started_s + CHECK_EVERY_S
        return image


@dataclass(frozen=True, slots=True)
class SavedDirectory:
    """The files, and beside them hostd's notes about them. Only ``restore`` does not block."""

    directory: Path
    files_name: ClassVar[str] = "files"

    @property
    def path(self) -> Path:
        """The directory that containers get."""
        return self.directory / self.files_name

    @property
    def stat_cache(self) -> Path:
        """The file that tells which files are as in the saved copy."""
        return self.directory / "stat-cache"

    @property
    def orphan_mark(self) -> Path:
        """The file that is made when the state lets go of it. It has text if files are unsaved."""
        return self.directory / "orphaned"

    def has_expired(self) -> bool:
        """Return whether an orphaned directory may be deleted."""
        status = self.orphan_mark.stat()
        age_s = retention_time_us(now_us()) / 1e6 - status.st_mtime
        return not status.st_size and age_s > ORPHAN_KEPT_S

    async def restore(self, fs: FileSystem, images: ImageStore, copy: ImageId) -> None:
        """Create the directory from a copy that may lie on other hosts.

        Raises:
            Error, OSError: the copy cannot be fetched, or does not fit. Nothing is left then.
        """
        await fs.have_index(copy)
        reader = BlockingReader(fs.reader)
        try:
            await finish_in_thread(lambda: self.make(images, copy, reader))
        except Error, OSError:
            await asyncio.to_thread(shutil.rmtree, self.directory, ignore_errors=True)
            raise

    def make(self, images: ImageStore, copy: ImageId, reader: BlockingReader) -> None:
        """Create the directory with the files of a saved copy. It appears whole or not at all."""
        partial, tree = self.directory / "partial", tree_with_pieces(images, copy)
        shutil.rmtree(partial, ignore_errors=True)
        restore_tree(images.cas, tree, partial, reader.files_in(tree))
        if tree.root.children:
            self.sync()
        partial.rename(self.path)

    def sync(self) -> None:
        """Bring all that was written to its file system onto the disk."""
        fd = os.open(self.directory, os.O_RDONLY | os.O_CLOEXEC)
        try:
            syncfs(fd)
        finally:
            os.close(fd)

    def give(self, owner: Owner, is_given: Callable[[int], bool]) -> None:
        """Change the owner of the files of some uids. The top is last, so this can be resumed."""
        for _, directories, files, parent in os.fwalk(self.path):
            for name in (*directories, *files):
                try:
                    if is_given(os.lstat(name, dir_fd=parent).st_uid):
                        os.chown(name, *owner, dir_fd=parent, follow_symlinks=False)
                except FileNotFoundError:  # Running work has just deleted it.
                    continue
        os.chown(self.path, *owner)
