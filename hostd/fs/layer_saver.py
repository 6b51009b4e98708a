"""Saves the changes of a running container again and again, each time as one whole layer."""

from __future__ import annotations

import time
from collections.abc import Sequence
from typing import Final

from hostd.clock import scaled
from hostd.fs.changes import ChangeReader, stacked
from hostd.fs.image import ImageStore
from hostd.fs.patching import save_with_pieces
from hostd.fs.tree import Node, Tree
from hostd.fs.volumes import changes_between
from hostd.ids import ImageId
from hostd.model import ImageConfig

SAVE_EVERY_S: Final = scaled(60.0)
SAVE_SHARE: Final = 10
"""Saving in the background takes at most one part in so many of the time."""


class LayerSaver:
    """Saves what one reader finds. Blocking; not for several threads at once."""

    def __init__(
        self,
        images: ImageStore,
        reader: ChangeReader,
        config: ImageConfig,
        *,
        layers: Sequence[ImageId] = (),
        earlier: ImageId | None = None,
        is_unused: bool = False,
    ) -> None:
        """Prepare to save.

        Args:
            layers: the images above which the layer will be mounted.
            earlier: the layer of earlier containers, which the new one includes.
            is_unused: nothing was ever saved, so no layer is made while there are no changes.
        """
        self._images = images
        self._layers = layers
        self._earlier = earlier
        self._config = config
        self._reader = reader
        self._is_unused = is_unused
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
