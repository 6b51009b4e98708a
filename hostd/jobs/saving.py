"""Saves what a job writes: its working directory's changes and ``$HOSTD_OUTPUT``, as one layer.

The layer holds the changes of all attempts of a task, deletions included. Its configuration names
the two directories: ``workdir``, and the variable ``HOSTD_OUTPUT``.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from hostd.clock import scaled
from hostd.fs import ImageStore, Node, Tree
from hostd.fs.changes import ChangeReader, stacked
from hostd.fs.patching import save_with_pieces
from hostd.fs.volumes import changes_between
from hostd.ids import ImageId
from hostd.jobs.saved_state import KeptAttempt
from hostd.model import ImageConfig

if TYPE_CHECKING:
    from hostd.fs import RootFS

SAVE_EVERY_S: Final = scaled(60.0)
SAVE_SHARE: Final = 10
"""Saving in the background takes at most one part in so many of the time."""


class Saver:
    """Of one attempt. Blocking; not for several threads at once."""

    def __init__(
        self,
        images: ImageStore,
        root: RootFS,
        kept: KeptAttempt,
        layers: Sequence[ImageId],
        *,
        is_adopted: bool,
    ) -> None:
        """``layers`` are the job's own, below the files of earlier attempts."""
        paths = kept.paths
        self._images = images
        self._layers = [*kept.of_other_ranks, *layers]
        self._earlier = kept.earlier
        self._config = ImageConfig(workdir=paths.directory, env={"HOSTD_OUTPUT": paths.output})
        self._reader = ChangeReader(
            root.path, root.upper, kept=(paths.directory, paths.output), dropped=paths.dropped
        )
        self._is_unused = not is_adopted
        """Nothing was ever saved."""
        self._saved: Node | None = None
        self.pause_s = SAVE_EVERY_S

    def save(self, *, is_last: bool) -> ImageId | None:
        """Store the layer on this host; None: nothing has changed.

        Raises:
            Error, OSError: it cannot be read or stored.
        """
        started = time.monotonic()
        try:
            return self._save(is_last=is_last)
        finally:
            self.pause_s = max(SAVE_EVERY_S, SAVE_SHARE * (time.monotonic() - started))

    def _save(self, *, is_last: bool) -> ImageId | None:
        images = self._images
        changes = self._reader.read(images.cas, now_ns=time.time_ns(), is_last=is_last)
        if self._is_unused and not changes.children:
            return None
        if self._saved is not None and changes_between(self._saved, changes) is None:
            return None
        earlier = images.tree(self._earlier).root if self._earlier is not None else None
        layer = stacked(changes, earlier, [images.open_index(each) for each in self._layers])
        image = save_with_pieces(images, Tree(layer), self._config)
        self._is_unused, self._saved = False, changes
        return image
