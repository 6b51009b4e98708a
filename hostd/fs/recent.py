"""Remembers when hashes were last seen, in constant time and without a timer."""

from __future__ import annotations

import math
import threading
import time
from struct import Struct

from hostd.fs.hash_table import HashTable

_KEY_BYTES = 8
"""Only so much of each hash is kept. A mix-up makes a key seem to have been seen."""
_TIME = Struct("<d")


class Recent:
    """Remembers each hash for at least ``keep_s``. Thread-safe."""

    def __init__(self, keep_s: float) -> None:
        self._keep_s = keep_s
        self._since_s = time.monotonic()
        self._lock = threading.Lock()
        self._now, self._before = _table(), _table()

    def add(self, key: bytes) -> None:
        """The key is seen now."""
        with self._lock:
            now_s = time.monotonic()
            if now_s - self._since_s > self._keep_s:
                self._before, self._since_s = self._now, now_s
                self._now = _table()
            self._now.update([(key[:_KEY_BYTES], _TIME.pack(now_s))])

    def seen_at_s(self, key: bytes) -> float:
        """Return the monotonic time at which a key was last seen, or minus infinity."""
        key = key[:_KEY_BYTES]
        found = self._now.get(key) or self._before.get(key)
        return float(_TIME.unpack(found)[0]) if found else -math.inf


def _table() -> HashTable:
    return HashTable(_KEY_BYTES, _TIME.size)
