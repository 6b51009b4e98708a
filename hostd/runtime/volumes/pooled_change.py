"""Makes a version of a volume in the pool, for a change that is too large for the daemon."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

from hostd.fs.durable import storage_errors
from hostd.fs.image import ImageStore
from hostd.fs.index import IndexReader
from hostd.fs.tree import Node, Tree, further_names, merge_layer
from hostd.fs.versions.index_tasks import write_streamed
from hostd.fs.versions.patching import Change, change_of, save_plain
from hostd.fs.versions.summary import FinalSummary
from hostd.fs.versions.view import View
from hostd.ids import ImageId
from hostd.model import ImageConfig
from hostd.pool.budget import INPUT_TASK_BYTES
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane
from hostd.runtime.volumes.commit_record import written_paths
from hostd.store.files.conflicts import WrittenPath


def save_in_pool(
    images: ImageStore, image: ImageId, edit: Callable[[Tree], Node], volume_id: str
) -> tuple[ImageId, tuple[WrittenPath, ...]]:
    """Store a version with a change, and return it with the written paths. It blocks.

    The version's pieces must be on this host, and ``edit`` must be picklable.

    Raises:
        TaskMemoryError, TaskLostError, StorageFullError: or what ``edit`` raises.
    """
    plain = image
    if images.manifest(image).patches:  # The pool cannot join pieces, since it has no store.
        plain = save_plain(images, image, Change(), ImageConfig(), sync=True, volume=volume_id)
    output = Path(images.cas.scratch_name())
    try:
        with storage_errors(), images.open_index(plain).path.open("rb") as index:
            done = POOL.submit(
                partial(_write_changed, edit, output),
                Lane("changing a volume", volume_id),
                descriptors=[index.fileno()],
                memory_bytes=INPUT_TASK_BYTES,
            ).result()
        if done is None:
            return image, ()
        summary, written = done
        changed = images.save_index(output, summary, ImageConfig(), python=None, volume=volume_id)
    finally:
        output.unlink(missing_ok=True)
    images.free_if_large(image)
    return changed, written


def _write_changed(
    edit: Callable[[Tree], Node], output: Path, source: int
) -> tuple[FinalSummary, tuple[WrittenPath, ...]] | None:
    """Write an index with a change, or return None if that changes nothing."""
    index = IndexReader.of_descriptor(source)
    view = View(index, ())
    change = change_of(view, edit(view.tree))
    if change.patch is None:
        return None
    linked: dict[Node, int] = {}
    if change.has_hard_links or index.hard_links():
        tree = merge_layer(index.to_tree(), Tree(change.patch))
        linked = further_names(tree)
    else:
        tree = View(index, (change.patch,)).tree
    with output.open("wb") as out:
        summary = write_streamed(tree, linked, out, os.fspath(output.parent))
    return FinalSummary(summary), written_paths(change.patch, view.tree)
