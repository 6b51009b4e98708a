"""Saves a workspace's home, and the changes to its image, into the content store."""

from __future__ import annotations

import time
from collections.abc import Collection

from msgspec.structs import replace

from hostd.clock import scaled
from hostd.fs import ImageStore, RootFS
from hostd.fs.changes import ChangeReader
from hostd.fs.layer_saver import LayerSaver
from hostd.model import ImageConfig
from hostd.runtime.oci import linker_cache
from hostd.workspace.homes import Home

HOME_EVERY_S = scaled(300.0)
"""The home is safe on its host's disk, so it is copied less often than the changes to the image."""
NOT_SAVED, NOT_SAVED_OF_HOME = ("/tmp", "/run"), ("/.cache",)


class WorkspaceSaver:
    """Saves the files of one run. Its methods block, and are not for several threads at once."""

    def __init__(
        self, images: ImageStore, root: RootFS, home: Home, placed: Collection[str]
    ) -> None:
        """``placed`` has the paths of the root that hostd has made for this run."""
        self._home = home
        self._home_due_s = time.monotonic() + HOME_EVERY_S
        *earlier, image = root.images
        dropped = {*placed, *NOT_SAVED} - {linker_cache.PATH}  # Installers renew that cache.
        self._root_saver = LayerSaver(
            images,
            ChangeReader(root.path, root.upper, kept=("/",), dropped=dropped),
            ImageConfig(),
            layers=[image],
            earlier=earlier[0] if earlier else None,
        )
        reader = ChangeReader(home.path, home.path, kept=("/",), dropped=NOT_SAVED_OF_HOME)
        if (copy := home.saved().home) is not None:
            reader.trust(images.tree(images.base_of(copy)))
        self._home_saver = LayerSaver(images, reader, ImageConfig())

    @property
    def pause_s(self) -> float:
        """The time until the next ``save``."""
        return self._root_saver.pause_s

    def save(self, now_us: int, *, after_run: str = "") -> None:
        """Store what has changed, and note it in the workspace's directory.

        Args:
            after_run: the id of the attempt, if it has ended.

        Raises:
            Error, OSError: the files cannot be read or stored.
        """
        saved, is_last = self._home.saved(), bool(after_run)
        saved = replace(saved, at_us=max(now_us, saved.at_us + 1), after_run="")
        if (root := self._root_saver.save(is_last=is_last)) is not None:
            self._home.note(saved := replace(saved, root=root))
        if is_last or time.monotonic() >= self._home_due_s:
            home = self._home_saver.save(is_last=is_last)
            self._home_due_s = time.monotonic() + max(HOME_EVERY_S, self._home_saver.pause_s)
            if home is not None or is_last:
                at_us, home = saved.at_us + 1, home or saved.home
                self._home.note(replace(saved, home=home, at_us=at_us, after_run=after_run))
