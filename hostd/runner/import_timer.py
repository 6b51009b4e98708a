"""Measures how long an ordinary Python job takes to import its installed packages.

The job's ``.pth`` file executes this in the interpreter of its command, without importing it. It is
a finder that finds nothing, so it is in no traceback, and costs nothing once the imports are over.
"""

import os
import sys
import time
from _weakref import ref

TIME_FILE = "/run/hostd/import-time"
"""The daemon makes it, and reads microseconds from it (``jobs/warm/import_time.py``)."""
OWN_CODE_S = 0.5
"""After so long without an import, the leading imports are over."""


class HostdImportTimer:
    """Adds up the imports that no other import of an installed package has begun."""

    def __init__(self) -> None:
        self._pid = os.getpid()
        self._lock: object = None
        self._total_s = 0.0
        self._last_s = time.monotonic()

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        """Begin to measure an import. It ends when importlib drops the module's lock."""
        if self._lock is not None or time.monotonic() - self._last_s > OWN_CODE_S:
            return
        locks = getattr(sys.modules.get("_frozen_importlib"), "_module_locks", {})
        own = os.path.join(sys.path[0] if sys.path else "", name.partition(".")[0])
        if name in locks and not any(os.access(own + e, os.F_OK) for e in (".py", "/__init__.py")):
            self._lock, self._last_s = ref(locks[name](), self._on_imported), time.monotonic()

    def _on_imported(self, _: object) -> None:
        now_s = time.monotonic()
        self._total_s += now_s - self._last_s
        self._lock, self._last_s = None, now_s
        if self._total_s > OWN_CODE_S and os.getpid() == self._pid:
            try:
                with open(TIME_FILE, "r+b", buffering=0) as file:
                    file.write(b"%d" % (self._total_s * 1e6))
            except OSError:
                self._last_s = -OWN_CODE_S  # Only a hint is lost.


if __name__ == "hostd_import_timer":
    sys.meta_path.insert(0, HostdImportTimer())
