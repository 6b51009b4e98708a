"""Which files of the hub this host has in its content store, and which of them go first.

    caches/models/<key>                 an ``Entry``
    caches/scopes/<scope>/models/<key>  a hard link of the blob, for containers of that scope

Methods block on the disk, and may be called from any thread.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import threading
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Final

import msgspec

from hostd.caches.records import read_record, write_record
from hostd.caches.scopes import MODELS, Scopes
from hostd.errors import Error
from hostd.fs import CAS
from hostd.fs.disks.moving import bring_home
from hostd.fs.garbage import Needed
from hostd.fs.reclaim.eviction import is_open
from hostd.fs.stamps import stamp_of
from hostd.ids import Digest, hex_of, now_us

UNUSED_US: Final = 30 * 86_400 * 10**6
"""A file that nobody has asked for so long is dropped, however much room there is."""


class Entry(msgspec.Struct, frozen=True, kw_only=True):
    """One file of the hub in the content store."""

    digest: Digest
    size_bytes: int
    inode: int
    """Of the blob. Another one means that somebody else has stored the same content since."""
    used_at_us: int
    holders: tuple[str, ...] = ()
    """The containers that were given a link to it, and may open that at any time."""


class ModelIndex:
    """The entries of one host."""

    def __init__(
        self, directory: Path, cas: CAS, scopes: Scopes, is_running: Callable[[str], bool]
    ) -> None:
        """``is_running`` tells whether a container still exists on this host."""
        self._directory = directory
        self._cas = cas
        self._scopes = scopes
        self._is_running = is_running
        self._lock = threading.Lock()
        """Held while an entry or its links change."""
        self._bringing = threading.Lock()

    def find(self, key: str) -> Digest | None:
        """Return the blob of a file if it is here; says nothing of its bytes."""
        entry = read_record(self._directory / key, Entry)
        return entry.digest if entry is not None and self._cas.has(entry.digest) else None

    def use(self, key: str) -> Digest | None:
        """Return the blob of a file if it is here and whole, and note the use."""
        if (digest := self.find(key)) is None or not self._cas.is_whole(digest):
            return None
        with contextlib.suppress(OSError):  # On a full disk it is served all the same.
            self.add(key, digest)
        return digest

    def add(self, key: str, digest: Digest, holder: str = "") -> None:
        """Note that a blob is a file of the hub, and that it is used now. Raises OSError."""
        with self._lock:
            status, old = self._cas.path(digest).stat(), read_record(self._directory / key, Entry)
            holders = {holder, *(old.holders if old is not None else ())}
            entry = Entry(
                digest=digest,
                size_bytes=status.st_size,
                inode=status.st_ino,
                used_at_us=now_us(),
                holders=tuple(filter(self._is_running, holders)),
            )
            write_record(self._directory / key, entry)

    def show(self, key: str, digest: Digest, scope: Path, holder: str) -> None:
        """Make a file appear in a scope's directory of models. Raises OSError."""
        try:
            with self._bringing:
                bring_home(self._cas, digest)
        except Error as error:
            raise OSError(error.text) from error
        self.add(key, digest, holder)
        blob, link = self._cas.path(digest), scope / MODELS / key
        with self._lock:
            if link.exists() and link.samefile(blob):
                return
            was_verified = self._cas.is_verified(digest, is_wanted=False)
            unfinished = self._cas.scratch_name()
            os.link(blob, unfinished)
            try:
                os.rename(unfinished, link)
            except OSError:
                os.unlink(unfinished)
                raise
            if was_verified:  # A new link changes the stamp, and the blob would be hashed again.
                self._cas.record([(bytes.fromhex(hex_of(digest)), stamp_of(blob.stat()))])

    async def needed(self) -> Needed:
        """Return the blobs that garbage collection must keep."""
        entries = await asyncio.to_thread(self._entries)
        return Needed(blobs=frozenset(each.digest for each in entries.values()))

    def used_bytes(self) -> int:
        """Return the size of all files."""
        return sum({each.digest: each.size_bytes for each in self._entries().values()}.values())

    def drop(self, size_bytes: int, *, is_urgent: bool = False) -> Collection[Digest]:
        """Drop stale files, and then the least recently used ones until so many bytes are gone.

        A file that a process has open always stays. One that a running container holds a link to
        goes last, and only if it ``is_urgent``.

        Returns:
            The blobs that garbage collection may delete at once, unless others need them.
        """
        released = set[Digest]()
        entries = self._entries().items()
        for key, entry in sorted(entries, key=lambda e: (self._is_held(e[1]), e[1].used_at_us)):
            blob = self._cas.path(entry.digest)
            is_due = size_bytes > 0 or entry.used_at_us < now_us() - UNUSED_US
            if (self._is_held(entry) and not is_urgent) or (blob.exists() and not is_due):
                continue
            with self._lock, contextlib.suppress(FileNotFoundError):
                if read_record(self._directory / key, Entry) != entry or is_open(blob):
                    continue
                for scope in self._scopes.all():
                    (scope / MODELS / key).unlink(missing_ok=True)
                (self._directory / key).unlink()
                if blob.stat().st_ino == entry.inode:
                    released.add(entry.digest)
                size_bytes -= entry.size_bytes
        return released

    def remove_strays(self) -> None:
        """Remove what a power failure has left: damaged entries, and links without an entry."""
        links = [link for scope in self._scopes.all() for link in (scope / MODELS).glob("*")]
        for path in (*self._directory.glob("*"), *links):
            with self._lock:
                if read_record(self._directory / path.name, Entry) is None:
                    path.unlink(missing_ok=True)

    def _is_held(self, entry: Entry) -> bool:
        return any(map(self._is_running, entry.holders))

    def _entries(self) -> dict[str, Entry]:
        found = ((path.name, read_record(path, Entry)) for path in self._directory.glob("?" * 64))
        return {key: entry for key, entry in found if entry is not None}
