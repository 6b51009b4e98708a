"""Keys that were seen lately, in constant time and without a timer."""

from __future__ import annotations

import threading
import time

from hostd.fs.hash_table import HashTable

_KEY_BYTES = 8
"""Only so much of each hash is kept. A mix-up makes a key seem to have been seen."""


class Recent:
    """Remembers each hash for at least ``keep_s`` and at most twice that. Thread-safe."""

    def __init__(self, keep_s: float) -> None:
        self._keep_s = keep_s
        self._since_s = time.monotonic()
        self._lock = threading.Lock()
        self._now, self._before = HashTable(_KEY_BYTES, 0), HashTable(_KEY_BYTES, 0)

    def add(self, key: bytes) -> None:
        """The key is seen now."""
        key = key[:_KEY_BYTES]
        is_due = time.monotonic() - self._since_s > self._keep_s
        if not is_due and self._now.get(key) is not None:
            return
        with self._lock:
            if time.monotonic() - self._since_s > self._keep_s:
                self._before, self._since_s = self._now, time.monotonic()
                self._now = HashTable(_KEY_BYTES, 0)
            self._now.update([(key, b"")])

    def __contains__(self, key: bytes) -> bool:
        key = key[:_KEY_BYTES]
        return self._now.get(key) is not None or self._before.get(key) is not None
