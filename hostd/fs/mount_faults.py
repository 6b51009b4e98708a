"""Remembers which roots a failure of hostd-fs has harmed, so that their work is not blamed."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Final

from hostd.fs.survivors import Survivor

FAILED_READ_S: Final = 600.0
"""Work that fails within this time after hostd-fs has dropped reads may have failed by them."""


class MountFaults:
    """The harmed roots of one host, by name. Methods run on the daemon's loop."""

    def __init__(self) -> None:
        self._broken: set[str] = set()
        self._suspect_until_s: dict[str, float] = {}
        self._has_broken = asyncio.Event()

    def note(self, roots: Iterable[Survivor], mountpoint: Path, *, is_lost: bool) -> None:
        """Note that the connection at a mount point is lost, or has only dropped some reads."""
        until_s = math.inf if is_lost else time.monotonic() + FAILED_READ_S
        for root in roots:
            needs_names = any(mountpoint in path.parents for path in root.lower)
            if needs_names or any(mountpoint in path.parents for path in root.data):
                earlier_s = self._suspect_until_s.get(root.name, 0.0)
                self._suspect_until_s[root.name] = max(earlier_s, until_s)
            # With a lost data-only layer, a root still reads all content that is on this host.
            if is_lost and needs_names:
                self._broken.add(root.name)
                self._has_broken.set()

    def forget(self, name: str) -> None:
        """Forget a root that is unmounted."""
        self._broken.discard(name)
        self._suspect_until_s.pop(name, None)

    def is_any_broken(self, names: Collection[str]) -> bool:
        """Return whether one of these roots is unusable. Its writable layer can still be saved."""
        return not self._broken.isdisjoint(names)

    def is_any_suspect(self, names: Collection[str]) -> bool:
        """Return whether a read in one of these roots may have failed because of hostd-fs."""
        now_s = time.monotonic()
        return any(self._suspect_until_s.get(name, 0.0) > now_s for name in names)

    async def wait_broken(self) -> None:
        """Wait until further roots have broken."""
        await self._has_broken.wait()
        self._has_broken.clear()
