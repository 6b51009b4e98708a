"""A cache whose entries expire when nobody uses them, for large things that can be read again."""

from __future__ import annotations

import threading
from collections import OrderedDict
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final
from weakref import WeakValueDictionary

_CACHES: Final = WeakValueDictionary[int, "ExpiringCache[Any, Any]"]()
_CACHES_LOCK: Final = threading.Lock()


class ExpiringCache[K, V](OrderedDict[K, V]):
    """An ``OrderedDict`` that loses each entry that was not used between two rounds of ``expire``.

    Setting an entry and ``move_to_end`` count as its use. Its owner still limits its size.
    """

    def __init__(self, lock: AbstractContextManager[object] | None = None) -> None:
        """Make an empty cache.

        Args:
            lock: the owner holds it for each change. Without one, only the event loop uses it.
        """
        super().__init__()
        self._lock = lock or nullcontext()
        self._used: set[K] = set()
        with _CACHES_LOCK:
            _CACHES[id(self)] = self

    def __setitem__(self, key: K, value: V) -> None:
        super().__setitem__(key, value)
        self._note_use(key)

    def move_to_end(self, key: K, last: bool = True) -> None:
        """Move an entry, which counts as its use."""
        super().move_to_end(key, last)
        self._note_use(key)

    def _note_use(self, key: K) -> None:
        self._used.add(key)
        if len(self._used) > 2 * len(self):  # A process without rounds must not collect old keys.
            self._used.intersection_update(self)

    def expire(self) -> None:
        """Remove the entries that were not used since the last round."""
        with self._lock:
            used, self._used = self._used, set()
            unused = [self.pop(key) for key in list(self) if key not in used]
        unused.clear()  # Freeing a large tree takes a while, so the lock is not held for it.


def expire_unused_entries() -> None:
    """Run one round on all caches. Call this on the event loop."""
    with _CACHES_LOCK:
        caches = list(_CACHES.values())
    for each in caches:
        each.expire()
