"""Links the first files of a large batch in the pool, while the caller hashes the rest."""

from __future__ import annotations

import time
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Final

from hostd.fs.saving.linking_program import Link, link_files
from hostd.fs.stamps import STAMP
from hostd.ids import Digest
from hostd.log import get_logger
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane, TaskLostError

log = get_logger(__name__)

FILES_PER_TASK_MAX: Final = 10_000
LANE: Final = Lane("linking saved files")
"""Each batch has one task at a time, so batches take turns."""


class LinkAhead:
    """The links that one batch has handed over. Not for several threads at once.

    Nothing fails here. A file that was not linked has no stamp, and stays the batch's own work.
    """

    def __init__(self, synced: Future[None]) -> None:
        """``synced`` is done when the bytes of all files are on disk; no link is made before."""
        self._synced = synced
        self._waiting: deque[tuple[Digest, Link]] = deque()
        self._stamps: dict[Digest, bytes] = {}
        self._thread = ThreadPoolExecutor(1, "hostd-link")
        self._has_failed = False
        self.begun_s = time.monotonic()

    def add(self, links: list[tuple[Digest, Link]]) -> None:
        """Have these files linked."""
        self._waiting.extend(links)
        self._thread.submit(self._link_waiting)

    def finish(self) -> dict[Digest, bytes]:
        """Wait for all links, and return the stamps of the new blobs."""
        self._thread.shutdown()
        return self._stamps

    def abandon(self) -> None:
        """Begin no further links, and return when no process touches the files any more."""
        self._has_failed = True
        self._thread.shutdown()

    def _link_waiting(self) -> None:
        if self._synced.exception() is not None:
            return
        while self._waiting and not self._has_failed:
            count = min(len(self._waiting), FILES_PER_TASK_MAX)
            names, links = zip(*(self._waiting.popleft() for _ in range(count)), strict=True)
            try:
                done = POOL.submit(partial(link_files, list(links), blob_time_ns()), LANE).result()
            except TaskLostError as error:
                log.warning("the daemon links a layer's files itself", why=str(error))
                self._has_failed = True
                return
            stamps = zip(names, done, strict=True)
            self._stamps.update((name, STAMP.pack(*stamp)) for name, stamp in stamps if stamp)


def blob_time_ns() -> int:
    """Return the time for a linked file, because eviction spares blobs that have come in lately."""
    return time.time_ns() // 10**9 * 10**9  # Some file systems keep only seconds.
