"""Deletes a writable layer that is of no more use. The pool deletes a large one."""

from __future__ import annotations

import math
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from hostd.fs.cas import CAS
from hostd.fs.saving.linking import unlink_blobs
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

POOLED_ENTRIES_MIN: Final = 2_000
"""Deleting fewer entries takes about as long as starting a process."""
CLOSING_S: Final = 5.0
"""A daemon that stops goes on deleting for so long. The next one deletes the rest."""
CANCEL_CHECK_S: Final = 0.2
_EMPTY_DIRECTORIES: Final = (
    "work/work/incompat/volatile",
    "work/work/incompat",
    "work/work",
    "work",
    "",
)


class Janitor:
    """Deletes the layers that nobody uses, one after the other in the background."""

    def __init__(self, cas: CAS) -> None:
        self._cas = cas
        self._thread = ThreadPoolExecutor(1, "hostd-janitor")
        self._stops_at_s = math.inf

    def remove_later(self, layer: Path) -> None:
        """Have as much as possible of a layer's directory deleted."""
        self._thread.submit(self._remove, layer)

    def close(self) -> None:
        """Wait for the deletions, but not for all of a huge layer. It blocks."""
        self._stops_at_s = time.monotonic() + CLOSING_S
        self._thread.shutdown()

    def _is_stopped(self) -> bool:
        return time.monotonic() >= self._stops_at_s

    def _remove(self, layer: Path) -> None:
        try:  # A layer that was not written to takes a tenth of the system calls in this way.
            os.rmdir(f"{layer}/upper")
            os.unlink(f"{layer}/work/work/incompat/volatile/dirty")
            for made in _EMPTY_DIRECTORIES:
                os.rmdir(f"{layer}/{made}")
        except OSError:
            with suppress(OSError):
                unlink_blobs(layer / "upper", self._cas, self._is_stopped)
            self._remove_tree(layer)

    def _remove_tree(self, path: Path) -> None:
        remove = partial(shutil.rmtree, path, ignore_errors=True)
        if not _is_large(path):
            remove()
        elif not self._is_stopped():
            task = POOL.submit(remove, Lane("deleting a layer"))
            while wait([task.outcome], CANCEL_CHECK_S).not_done:
                if self._is_stopped():
                    POOL.cancel(task)
            if task.outcome.exception() is not None and not self._is_stopped():
                remove()  # The pool has lost its process.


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
