"""Compares the files of a large tree with their stat cache in the pool, just before the walk.

The walk checks a directory itself if that has changed since, or has no result here. A file that is
written between this pass and the walk keeps its old stamp, so the next reading finds it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import partial
from typing import Final

import msgspec

from hostd.fs.saving.stat_cache import Checked, Listing, check_directories
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane, TaskLostError

POOLED_FILES_MIN: Final = 50_000
"""Checking fewer files takes about as long as starting a process."""
FILES_PER_TASK: Final = 25_000


def check_in_pool(top: bytes, cache: Listing | None) -> dict[bytes, Checked]:
    """Return the results by the directories' paths, or none for a small tree. Blocks."""
    if cache is None or sum(len(each.files) for _, each in cache.walk()) < POOLED_FILES_MIN:
        return {}
    lane = Lane("finding changed files", repr(top))
    tasks = [POOL.submit(partial(check_directories, top, each), lane) for each in _groups(cache)]
    found: dict[bytes, Checked] = {}
    try:
        with contextlib.suppress(TaskLostError):
            for task in tasks:
                found |= task.result()
    finally:
        for task in tasks:
            POOL.cancel(task)
    return found


def _groups(cache: Listing) -> Iterator[bytes]:
    group: dict[bytes, dict[bytes, int]] = {}
    count = 0
    for path, listing in cache.walk():
        group[path] = listing.files
        count += len(listing.files)
        if count >= FILES_PER_TASK:
            yield msgspec.msgpack.encode(group)
            group = {}
            count = 0
    if count:
        yield msgspec.msgpack.encode(group)
