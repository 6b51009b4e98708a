"""Remembers a stamp of each saved file, so that one ``lstat`` shows whether it has changed.

A stamp covers the inode number and the change time, which no program can set. So a file that is
replaced by another of the same size and modification time has another stamp, as in git's index.
"""

from __future__ import annotations

import contextlib
import operator
import os
from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from hostd.fs.saving.overlay import NO_ORIGIN, Origin
from hostd.fs.tree import split

UNKNOWN: Final = 0
"""The stamp of a file or directory that the next reading must read again."""
SETTLED_NS: Final = 50_000_000
"""A file written so shortly before it was read may change again within the same time stamp."""
_stamped = operator.attrgetter("st_ino", "st_ctime_ns", "st_size")


def stamp_of(status: os.stat_result) -> int:
    """Return a number that changes with any change of the file. Every process gets the same."""
    return hash(_stamped(status))


class Listing(msgspec.Struct, array_like=True, gc=False):
    """The cache of one directory, or the changes that a reading has found to it."""

    stamp: int
    inode: int
    origin: Origin = NO_ORIGIN
    is_whole: bool = True
    """False: it names only what has changed."""
    files: dict[bytes, int] = {}
    """The stamps of all entries but directories."""
    directories: dict[bytes, Listing] = {}
    removed: tuple[bytes, ...] = ()

    def changed_files(self, fd: int) -> list[bytes]:
        """Return the files of the open directory that are gone or have another stamp."""
        changed, lstat, stamped = [], os.lstat, _stamped
        for name, stamp in self.files.items():  # This loop is most of the cost of saving a home.
            try:
                if hash(stamped(lstat(name, dir_fd=fd))) != stamp:
                    changed.append(name)
            except FileNotFoundError:
                changed.append(name)
        return changed

    def walk(self) -> Iterator[tuple[bytes, Listing]]:
        """Yield the listing of each directory with its path. The top's path is empty."""
        pending = [(b"", self)]
        while pending:
            path, listing = pending.pop()
            yield path, listing
            pending += [(path + b"/" + name, each) for name, each in listing.directories.items()]

    def stamp_at(self, path: bytes) -> int:
        """Return the stamp of the file at an absolute path."""
        listing, rest = self._nearest(path)
        return listing.files.get(rest[0], UNKNOWN) if len(rest) == 1 else UNKNOWN

    def forget(self, path: bytes) -> None:
        """Make the next reading read what lies at a path, or report that nothing does."""
        listing, rest = self._nearest(path)
        listing.directories.pop(rest[0], None)
        listing.files[rest[0]] = UNKNOWN

    def unlist(self, path: bytes) -> None:
        """Make the next reading take what lies at a path for new, if its scope selects that."""
        listing, rest = self._nearest(path)
        listing.directories.pop(rest[0], None)
        listing.files.pop(rest[0], None)
        listing.stamp = UNKNOWN

    def _nearest(self, path: bytes) -> tuple[Listing, list[bytes]]:
        """Return the deepest listing above a path, and the names that lead on from there."""
        listing, names = self, split(path)
        while len(names) > 1 and names[0] in listing.directories:
            listing = listing.directories[names.pop(0)]
        return listing, names


class Checked(NamedTuple):
    """What ``check_directories`` has found in one directory."""

    stamp: int
    """The directory's own stamp, from before its files were checked."""
    changed: list[bytes]


def check_directories(top: bytes, packed: bytes) -> dict[bytes, Checked]:
    """Run ``changed_files`` for the packed stamps of some directories below a top."""
    found = {}
    for path, files in msgspec.msgpack.decode(packed).items():
        # The walk meets the same error, and knows what it means.
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            fd = None
            for name in (top, *split(path)):
                fd = os.open(name, os.O_PATH | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=fd)
                stack.callback(os.close, fd)
            assert fd is not None
            status = os.fstat(fd)
            listing = Listing(stamp_of(status), status.st_ino, files=files)
            found[path] = Checked(listing.stamp, listing.changed_files(fd))
    return found


def with_changes(listing: Listing | None, changes: Listing) -> Listing:
    """Apply the changes of a reading to a cache, in place, and return the cache."""
    if listing is None or changes.is_whole:
        return changes
    listing.stamp = changes.stamp
    for name in (*changes.removed, *changes.files):
        listing.directories.pop(name, None)
    for name in (*changes.removed, *changes.directories):
        listing.files.pop(name, None)
    listing.files.update(changes.files)
    for name, inner in changes.directories.items():
        listing.directories[name] = with_changes(listing.directories.get(name), inner)
    return listing
