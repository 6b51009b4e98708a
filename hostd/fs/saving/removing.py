"""Deletes a writable layer that is of no more use. The pool deletes a large one."""

from __future__ import annotations

import os
import shutil
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

POOLED_ENTRIES_MIN: Final = 2_000
"""Deleting fewer entries takes about as long as starting a process."""


def remove_tree(path: Path) -> None:
    """Delete as much as possible of a directory that nobody uses. It blocks."""
    remove = partial(shutil.rmtree, path, ignore_errors=True)
    if _is_large(path):
        POOL.compute(remove, Lane("deleting a layer"))
    else:
        remove()


def _is_large(path: Path) -> bool:
    count = 0
    directories = [str(path)]
    while directories:
        with suppress(OSError), os.scandir(directories.pop()) as entries:
            for entry in entries:
                count += 1
                if count >= POOLED_ENTRIES_MIN:
                    return True
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)
    return False
