"""Lets a job's new code take the place of the files that the job has rewritten.

A task's saved files lie above its code. So each one that the user has changed since is taken out of
them. The task keeps its results and its checkpoints, of which the user may have an older copy.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import NamedTuple

from msgspec.structs import replace

from hostd.control.jobs.ignored_files import without_ignored
from hostd.control.jobs.job_views import Found
from hostd.fs import FileSystem, ImageStore, Node, Tree
from hostd.fs.versions.compare import changed_files
from hostd.fs.versions.patching import save_with_pieces, tree_with_pieces
from hostd.ids import ImageId
from hostd.jobs.checkpoints import is_named_as_checkpoint
from hostd.jobs.mending import is_source
from hostd.peer.storage.copies import Copies
from hostd.store import Store
from hostd.store.work.job_actions import Revision, TaskFiles

NAMED_MAX = 5


class _Edit(NamedTuple):
    node: Node
    wins: bool


@dataclass(frozen=True)
class RewrittenFiles:
    """Takes the outdated files out of what the tasks of a job have saved."""

    store: Store
    images: ImageStore
    fs: FileSystem
    copies: Copies

    async def give_way(
        self, found: Found, revision: Revision, *, is_rerun: bool
    ) -> tuple[Revision, list[str]]:
        """Return a revision with new code together with the tasks' files, and notes on them."""
        row, top = found.row, os.fsencode(found.row.program.directory)
        tasks = await self.store.jobs.tasks([row.id])
        if not tasks or revision.layers == row.layers:
            return revision, []
        for layer in {*row.layers, *revision.layers}:
            await self.fs.have_index(layer)
        edits = await asyncio.to_thread(self._edits, row.layers, revision.layers, top)
        files: list[TaskFiles] = []
        met: set[bytes] = set()
        for task in tasks if edits else ():
            is_whole = found.position is None and row.status.state == "succeeded"
            runs_again = is_rerun and (is_whole or found.position == task.position)
            if task.status.state == "succeeded" and not runs_again:
                continue  # Its files are its results.
            for rank, layer in (await self.store.jobs.files_by_rank(row.id, task.position)).items():
                await self.fs.have_index(layer)
                paths, new = await asyncio.to_thread(self._without, layer, edits)
                met.update(paths)
                if new != layer:
                    files.append(TaskFiles(task.position, rank, new))
        if files:
            await self.copies.secure(images={each.files for each in files})
        notes = []
        if won := _named([each for each in met if edits[each].wins], top):
            notes.append(f"your {won} takes the place of what the job had written there")
        if kept := _named([each for each in met if not edits[each].wins], top):
            notes.append(f"the job keeps its own results, in the place of your {kept}")
        return replace(revision, files=(*revision.files, *files)), notes

    def _edits(
        self, old: Sequence[ImageId], new: Sequence[ImageId], top: bytes
    ) -> dict[bytes, _Edit]:
        """Return the files below the working directory that the new layers change or add."""
        before, after = ([tree_with_pieces(self.images, e) for e in each] for each in (old, new))
        # A workspace may have one layer more than before, so they are paired from the image up.
        pairs = zip_longest(*([e.lookup(top) for e in reversed(each)] for each in (before, after)))
        paths = {e.path for a, b in pairs if a is not b for e in changed_files(a, b, top)}
        edits = {}
        for path in paths:
            was, node = (
                next(filter(None, (tree.lookup(path) for tree in trees)), None)
                for trees in (before, after)
            )
            if node is not None and not node.is_whiteout and any(changed_files(was, node)):
                is_code = was is not None or is_source(node, path, is_beside_code=True)
                edits[path] = _Edit(node, is_code and not is_named_as_checkpoint(path[len(top) :]))
        return edits

    def _without(self, layer: ImageId, edits: Mapping[bytes, _Edit]) -> tuple[list[bytes], ImageId]:
        """Return the edits that a saved layer hides, and that layer without those which win."""
        saved = tree_with_pieces(self.images, layer)
        hidden = [
            path
            for path, edit in edits.items()
            if (own := saved.lookup(path)) is not None and any(changed_files(own, edit.node))
        ]
        outdated = [path for path in hidden if edits[path].wins]
        if not outdated:
            return hidden, layer
        rest = Tree(without_ignored(saved.root, outdated))
        return hidden, save_with_pieces(self.images, rest, self.images.manifest(layer).config)


def _named(paths: Sequence[bytes], top: bytes) -> str:
    names = sorted(path[len(top) + 1 :].decode(errors="replace") for path in paths)
    return ", ".join(names[:NAMED_MAX]) + (" and more" if names[NAMED_MAX:] else "")
