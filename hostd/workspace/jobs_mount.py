"""Decides whether a workspace gets its owner's jobs at /jobs."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from pathlib import PurePosixPath

from hostd.fs import FileSystem, ImageStore
from hostd.fs.versions.patching import view_of
from hostd.ids import ImageId
from hostd.model import Mount
from hostd.model.workspaces import JOBS_MOUNT


async def with_jobs(
    fs: FileSystem,
    images: ImageStore,
    layers: Sequence[ImageId],
    mounts: Sequence[Mount],
) -> Sequence[Mount]:
    """Return the mounts with /jobs, unless one of them or the workspace's root has that path."""
    if any(PurePosixPath(each.path).is_relative_to(JOBS_MOUNT.path) for each in mounts):
        return mounts
    for layer in layers:
        await fs.have_index(layer)
        view = await asyncio.to_thread(view_of, images, layer)
        node = view.tree.lookup(JOBS_MOUNT.path.encode())
        if node is not None:
            if node.is_whiteout:
                break
            return mounts
    return [*mounts, JOBS_MOUNT]
