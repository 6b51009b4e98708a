"""Saves what a job writes: its working directory's changes and ``$HOSTD_OUTPUT``, as one layer.

The layer holds the changes of all attempts of a task, deletions included. Its configuration names
the two directories: ``workdir``, and the variable ``HOSTD_OUTPUT``.
"""

from __future__ import annotations

from collections.abc import Sequence

from hostd.fs import ImageStore, RootFS
from hostd.fs.changes import ChangeReader
from hostd.fs.layer_saver import LayerSaver
from hostd.fs.linking import Linker
from hostd.ids import ImageId
from hostd.jobs.saved_state import KeptAttempt
from hostd.model import ImageConfig


class Saver(LayerSaver):
    """Saves the files of one attempt."""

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
        super().__init__(
            images,
            ChangeReader(
                root.path,
                root.upper,
                kept=(paths.directory, paths.output),
                dropped=paths.dropped,
                linker=Linker(root.path, root.upper, images.cas),
            ),
            ImageConfig(workdir=paths.directory, env={"HOSTD_OUTPUT": paths.output}),
            layers=[*kept.of_other_ranks, *layers],
            earlier=kept.earlier,
            is_unused=not is_adopted,
        )
