"""Records which names in some directories are opened, with inotify(7).

Access times cannot tell: on an overlay, ``cp`` and ``cat`` copy a file without changing them.
"""

from __future__ import annotations

import os
import select
import threading
from pathlib import Path
from typing import Sequence

from hostd.runner import inotify

POLL_S = 0.02
"""The reader notices the end of the watch after at most this time."""


class OpenedPaths:
    """Watches from its creation until ``stop``. If the kernel loses events, every path counts."""

    def __init__(self, root: Path, directories: Sequence[str]) -> None:
        self._is_complete = True
        try:
            self._events = inotify.Inotify()
            mask = inotify.OPEN | inotify.MOVED_FROM
            self._directories = {
                self._events.add(root / path, mask): path for path in ("", *directories)
            }
        except OSError:  # The kernel's limit of instances or of watches is reached.
            self._is_complete = False
        self._paths: set[str] = set()
        self._is_stopping = False
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def stop(self) -> None:
        """Take the remaining events."""
        self._is_stopping = True
        self._reader.join()

    def __contains__(self, path: str) -> bool:
        return path in self._paths or not self._is_complete

    def _read(self) -> None:
        while self._is_complete:
            is_last = self._is_stopping
            if select.select([self._events.fd], [], [], 0 if is_last else POLL_S)[0]:
                self._take(self._events.read())
            elif is_last:
                return

    def _take(self, events: Sequence[inotify.Event]) -> None:
        for watch, mask, name in events:
            if mask & inotify.OVERFLOW:
                self._is_complete = False
            elif name:
                self._paths.add(os.path.join(self._directories[watch], os.fsdecode(name)))
