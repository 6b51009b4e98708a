"""Resolves the links in paths that the admin has listed, even while some of them hang.

The rules for one host directory depend on where all the others lead. A hung NAS must not stop work
that does not use it, so each path is resolved in a thread of its own, one at a time. If that takes
too long, the caller gets the last answer, or else the path with the links that could be read.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
from pathlib import Path, PurePath
from typing import Final

WAIT_S: Final = 5.0
"""This counts from the start of a lookup, so only the first callers wait for a hung mount."""
LINKS_MAX: Final = 40


class _Lookup:
    """One resolution of a path. Its fields hold the best answer so far."""

    def __init__(self, path: str, earlier: _Lookup | None) -> None:
        self.real: str = earlier.real if earlier else path
        self.exists = True
        self.done = threading.Event()
        self.deadline_s = time.monotonic() + WAIT_S
        arguments = path, earlier is None
        threading.Thread(target=self._run, args=arguments, name="hostd-path", daemon=True).start()

    def _run(self, path: str, is_first: bool) -> None:
        with contextlib.suppress(OSError):  # A link was replaced while it was read.
            if is_first:
                self._follow_links()
            self.real = os.path.realpath(path)
            self.exists = os.path.exists(self.real)
        self.done.set()

    def _follow_links(self) -> None:
        """Note each link from the top down, since the next step may never return."""
        for _ in range(LINKS_MAX):
            path = Path(self.real)
            link = next(filter(os.path.islink, reversed((path, *path.parents))), None)
            if link is None:
                return
            self.real = os.path.normpath(link.parent / link.readlink() / path.relative_to(link))


_lookups: dict[str, _Lookup] = {}
_lock = threading.Lock()


def _look_up(path: str) -> _Lookup:
    with _lock:
        lookup = _lookups.get(path)
        if lookup is None or lookup.done.is_set():
            lookup = _lookups[path] = _Lookup(path, lookup)
    lookup.done.wait(max(0, lookup.deadline_s - time.monotonic()))
    return lookup


def real_path(path: PurePath | str) -> str:
    """Return a listed path without links. Blocks for at most ``WAIT_S``."""
    return _look_up(str(path)).real


def may_exist(path: PurePath | str) -> bool:
    """Return whether a listed path exists or does not answer."""
    return _look_up(str(path)).exists


def answers(path: PurePath | str) -> bool:
    """Return whether a listed path can be looked up in time."""
    return _look_up(str(path)).done.is_set()
