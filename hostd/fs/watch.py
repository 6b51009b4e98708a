"""Notices when somebody other than the CAS changes a blob, so that it is looked at again.

An image is checked before its first root; afterwards the kernel reads its blobs without asking us.
The CAS never writes to a blob in its place: files come in by rename, which is not watched. Whatever
else happens in ``objects`` (a write, a deletion, a change of attributes) is a tool, a person or a
broken program, and makes the next root of every image wait for another check (4 µs a blob). For a
large image, only the touched blobs are checked (``checking/large_images.py``).

It is not seen when a medium rots by itself, nor what was changed while no daemon ran: the check
before an image's first root is for the latter (inotify(7)).
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from pathlib import Path

from hostd.ids import Digest, is_digest
from hostd.log import get_logger
from hostd.runner import inotify

log = get_logger(__name__)

_MASK = inotify.MODIFY | inotify.ATTRIB | inotify.MOVED_FROM | inotify.DELETE | inotify.ONLYDIR
_LOST = inotify.OVERFLOW | inotify.IGNORED
SUSPECTS_MAX = 20_000
"""More touched blobs are not remembered by name, and count as a gap."""


class BlobWatch:
    """Says whether blobs below ``objects`` were touched since it was last asked."""

    def __init__(self, directories: Sequence[Path]) -> None:
        """Begin to watch; without inotify nothing is ever noticed, with a warning."""
        self._inotify: inotify.Inotify | None = None
        self.losses = 0
        """The count grows whenever ``touched`` finds that a blob may be gone or damaged."""
        self.suspects: set[Digest] = set()
        """The blobs that were touched. Whoever checks them takes them out."""
        self.gaps = 0
        """The count grows whenever a touched blob may be missing from ``suspects``."""
        self._partitions: dict[int, int] = {}
        try:
            self._inotify = inotify.Inotify()
            for objects, number in itertools.product(directories, range(256)):
                self._partitions[self._inotify.add(objects / f"{number:02x}", _MASK)] = number
        except OSError as error:
            log.warning("changes to blobs will not be noticed", why=error.strerror)
            self.close()

    def touched(self) -> bool:
        """Take all events, and return whether there was one. 1 µs."""
        events = self._take()
        self._suspect(events)
        return bool(events)

    def take_deletions(self) -> set[Digest] | None:
        """Take all events after hostd has deleted blobs, and return the blobs that they name.

        Returns:
            None if a blob may also have been written to.
        """
        events = self._take()
        self._suspect([each for each in events if each.mask != inotify.DELETE])
        if any(each.mask & (inotify.MODIFY | inotify.OVERFLOW) for each in events):
            return None
        return self._names(events)

    def _take(self) -> list[inotify.Event]:
        events = []
        while self._inotify and (more := self._inotify.read()):
            events += more
        if self._inotify is None or any(each.mask != inotify.ATTRIB for each in events):
            self.losses += 1
        if self._inotify is None or any(each.mask & _LOST for each in events):
            self.gaps += 1
        return events

    def _suspect(self, events: Sequence[inotify.Event]) -> None:
        self.suspects.update(self._names(events))
        if len(self.suspects) > SUSPECTS_MAX:
            self.suspects.clear()
            self.gaps += 1

    def _names(self, events: Sequence[inotify.Event]) -> set[Digest]:
        names = (
            f"blake3:{self._partitions[each.watch]:02x}{each.name.decode('latin-1')}"
            for each in events
            if each.name
        )
        return {Digest(each) for each in names if is_digest(each)}

    def close(self) -> None:
        """Stop watching. May be repeated."""
        if self._inotify:
            self._inotify.close()
            self._inotify = None
