"""Saves a workspace's home, and the changes to its image, into the content store."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Collection, Iterator

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.errors import Error
from hostd.fs import ImageStore, RootFS
from hostd.fs.durable import storage_errors
from hostd.fs.saving.directory_saver import DirectorySaver
from hostd.fs.saving.layer_saver import SAVE_SHARE, LayerSaver
from hostd.fs.saving.walk import Scope
from hostd.model import ImageConfig
from hostd.model.conflicts import files_text
from hostd.runtime.homes.saved_directory import ContentCheck
from hostd.runtime.oci import linker_cache
from hostd.store.files.workspaces import SaveStatus
from hostd.workspace.homes import Home

HOME_EVERY_S = scaled(300.0)
"""The home is safe on its host's disk, so it is copied less often than the changes to the image."""
NOT_SAVED, NOT_SAVED_OF_HOME = ("/tmp", "/run"), ("/.cache",)
SETTINGS_IN_CACHE = (
    "/.cache/huggingface/accelerate",
    "/.cache/huggingface/lerobot/calibration",
)
"""These tools keep settings below ~/.cache, which a job needs. None of the paths holds a login."""


class WorkspaceSaver:
    """Saves the files of one run. Its methods block, and are not for several threads at once."""

    def __init__(
        self,
        images: ImageStore,
        root: RootFS,
        home: Home,
        placed: Collection[str],
        check: ContentCheck,
    ) -> None:
        """``placed`` has the paths of the root that hostd has made for this run."""
        self._home, self._check = home, check
        self._saved = home.saved()
        self._root_as_of_us = self._home_as_of_us = self._saved.as_of_us
        self._home_due_s = 0.0
        *earlier, image = root.images
        dropped = {*placed, *NOT_SAVED} - {linker_cache.PATH}  # Installers renew that cache.
        self._root_saver = LayerSaver(
            images,
            root,
            Scope(dropped=dropped),
            ImageConfig(),
            layers=[image],
            earlier=earlier[0] if earlier else None,
        )
        self._home_saver = DirectorySaver(
            images,
            home.path,
            saved=self._saved.home,
            cache_file=home.stat_cache,
            dropped=NOT_SAVED_OF_HOME,
            spared=SETTINGS_IN_CACHE,
            locate=check.locate,
        )
        self._home_saver.reader.allows_partial = True
        self._problems: dict[str, str] = {}

    @property
    def pause_s(self) -> float:
        """The time until the next ``save``."""
        return self._root_saver.pause_s

    def save(
        self, now_us: int, *, blob_losses: int, after_run: str = "", is_awaited: bool = False
    ) -> str:
        """Store what has changed, note it in the workspace's directory, and return what failed.

        Args:
            blob_losses: the present value of ``FileSystem.blob_losses``.
            after_run: the id of the attempt, if it has ended.
            is_awaited: somebody needs the files as they are now, including the home.

        Raises:
            OSError: the note cannot be written.
        """
        is_last = bool(after_run)
        with self._saving("root"):
            root = self._root_saver.save(is_last=is_last, is_awaited=is_awaited) or self._saved.root
            self._saved = replace(self._saved, root=root)
            if not self._root_saver.reader.changing:
                self._root_as_of_us = now_us
        self._note(now_us, "")  # The home may take long.
        if is_last or is_awaited or time.monotonic() >= self._home_due_s:
            with self._saving("home"):
                self._save_home(blob_losses, is_last=is_last, is_awaited=is_awaited)
                if not self._home_saver.reader.changing:
                    self._home_as_of_us = now_us
            self._note(now_us, "" if self._problems else after_run)
        return self._problem

    def save_last_root(self, now_us: int) -> None:
        """Store the changes to the image after the run's end, but leave the home to the next run.

        Raises:
            Error, OSError: they cannot be stored.
        """
        root = self._root_saver.save(is_last=True) or self._saved.root
        self._saved = replace(self._saved, root=root)
        self._root_as_of_us = now_us
        self._problems.pop("root", None)
        self._note(now_us, self._saved.after_run)

    @property
    def _problem(self) -> str:
        return "; ".join(dict.fromkeys(self._problems.values()))

    @contextlib.contextmanager
    def _saving(self, part: str) -> Iterator[None]:
        """Record why a part cannot be saved. The other part is saved all the same."""
        try:
            with storage_errors():
                yield
        except (Error, OSError) as error:
            self._problems[part] = error.text if isinstance(error, Error) else str(error)
        else:
            self._problems.pop(part, None)

    def _save_home(self, blob_losses: int, *, is_last: bool, is_awaited: bool) -> None:
        started_s = time.monotonic()
        if is_last:
            self._home_saver.reader.finish()
        try:
            home = self._check.save(
                self._home_saver, blob_losses, is_last=is_last, is_awaited=is_awaited
            )
            self._saved = replace(self._saved, home=home)
            self._home_saver.reader.check_complete()
        finally:
            pause_s = max(HOME_EVERY_S, SAVE_SHARE * (time.monotonic() - started_s))
            self._home_due_s = time.monotonic() + pause_s

    def _note(self, now_us: int, after_run: str) -> None:
        in_home = (b"~" + path for path in self._home_saver.reader.changing)
        status = SaveStatus(
            as_of_us=min(self._root_as_of_us, self._home_as_of_us),
            changing=files_text(sorted((*in_home, *self._root_saver.reader.changing))),
            problem=self._problem,
        )
        saved = replace(self._saved, after_run=after_run, status=status)
        if saved != self._home.saved():
            self._saved = replace(saved, at_us=max(now_us, saved.at_us + 1))
            self._home.note(self._saved)
