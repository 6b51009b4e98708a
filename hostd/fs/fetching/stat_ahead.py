"""Looks up the files of a large volume before its container does, as Lustre's statahead does.

The first open of a file through an overlay makes two inodes and two directory entries, and takes
twice as long as later ones. ``du`` makes them at a low priority while the container starts. It only
reads attributes, so no content is fetched or read from the disk.
"""

from __future__ import annotations

import os
import subprocess
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import psutil

from hostd.idle.threads import ShrinkingThreads
from hostd.log import get_logger

log = get_logger(__name__)

ENTRIES_MIN: Final = 2_000
"""For fewer, a container would gain less than its start takes."""
ENTRY_BYTES: Final = 2_048
MEMORY_SHARE: Final = 8
"""The kernel's caches for one volume may take one part in so many of the available memory."""
CORES_EACH: Final = 8
"""One walk runs at a time for so many cores."""
NICENESS: Final = 10
"""No more, because a walk holds locks of directories, for which the container may wait."""
WALK_TIMEOUT_S: Final = 120.0
PAUSE_S: Final = 60.0
"""A volume is not walked for so long after a container was shorter than its walk."""


@dataclass(slots=True)
class _Walk:
    """The walk of one root, waiting or under way."""

    volume: str
    directory: Path
    process: subprocess.Popen[bytes] | None = None


class StatAhead:
    """The walks of a host's roots. Thread-safe, and no method but ``close`` blocks."""

    def __init__(self) -> None:
        self._threads = ShrinkingThreads(-(-(os.cpu_count() or 1) // CORES_EACH), "hostd-ahead")
        self._lock = threading.Lock()
        self._walks: dict[str, _Walk] = {}
        self._paused_until_s: dict[str, float] = {}

    def begin(self, root: str, directory: Path, *, volume: str, entries: int) -> None:
        """Walk a directory of a root in the background, if that is worthwhile."""
        if entries < ENTRIES_MIN or self._paused_until_s.get(volume, 0) > time.monotonic():
            return
        if entries * ENTRY_BYTES * MEMORY_SHARE > psutil.virtual_memory().available:
            return
        with self._lock:
            self._walks[root] = walk = _Walk(volume, directory)
        self._threads.submit(self._run, root, walk)

    def end(self, root: str) -> None:
        """End the walk of a root that is about to be unmounted, if it has one."""
        with self._lock:
            if (walk := self._walks.pop(root, None)) is None:
                return
            now_s = time.monotonic()
            paused = {key: end_s for key, end_s in self._paused_until_s.items() if end_s > now_s}
            self._paused_until_s = paused | {walk.volume: now_s + PAUSE_S}
            if walk.process is not None:
                walk.process.kill()

    def close(self) -> None:
        """End all walks and wait for their processes. May be repeated."""
        for root in list(self._walks):
            self.end(root)
        self._threads.shutdown()

    def _run(self, root: str, walk: _Walk) -> None:
        try:
            if self._walks.get(root) is walk:
                self._walk(root, walk)
        except (OSError, subprocess.TimeoutExpired) as error:
            log.info("a volume's files are not looked up ahead", volume=walk.volume, why=str(error))
        finally:
            with self._lock:
                if self._walks.get(root) is walk:
                    del self._walks[root]

    def _walk(self, root: str, walk: _Walk) -> None:
        quiet = subprocess.DEVNULL
        words = ["du", "-s", "-x", str(walk.directory)]
        with subprocess.Popen(words, stdin=quiet, stdout=quiet, stderr=quiet) as process:
            try:
                with self._lock:
                    if self._walks.get(root) is not walk:
                        return
                    walk.process = process
                os.setpriority(os.PRIO_PROCESS, process.pid, NICENESS)
                process.wait(WALK_TIMEOUT_S)
            finally:
                process.kill()
