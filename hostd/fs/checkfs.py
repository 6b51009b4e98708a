"""The part of hostd-fs that finds what rotted on the medium, before somebody reads it.

On the EROFS way the kernel reads local blobs without us, and no file's times tell of a bit that
changed on the disk alone. So roots of an image of which a blob was not hashed since the disk was
mounted have an additional data layer before ``objects``: the overlay looks every blob up here when
its file is first opened. Small ones are hashed now and never found, so that the overlay goes on to
``objects``; or to /fault, as for any absent blob, when it was damaged and is in quarantine. To hash
a big one would take too long: it is found here, and its chunks are hashed as they are read.

The kernel keeps "not here" for ever: each blob is asked for once in all roots. No outside library.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, Protocol

from hostd.errors import BlobMissingError
from hostd.fs.faultfs import Big
from hostd.fs.treefs import INLINE_HASH_BYTES_MAX
from hostd.ids import Digest, digest

CHECK: Final = 6
"""Inode number of /check; its 256 directories follow from it."""
_PAIRS: Final = 0x400
INODE_END: Final = 0x500

_PAIR = re.compile(rb"[0-9a-f]{2}")
_REST = re.compile(rb"[0-9a-f]{62}")


class Blobs(Protocol):
    """What is needed of the CAS; called from any thread."""

    def has(self, d: Digest) -> bool:
        """Whether there is a file of that name."""
        ...

    def size(self, d: Digest) -> int:
        """Bytes of the blob."""
        ...

    def is_cached(self, d: Digest) -> bool:
        """Whether it can be read without the disk."""
        ...

    def is_whole(self, d: Digest) -> bool:
        """Hashes a blob if need be; a damaged one is gone afterwards."""
        ...

    def is_trusted(self, d: Digest) -> bool:
        """Return whether this very file was hashed since the disk was mounted."""
        ...

    def has_silent_disk(self) -> bool:
        """Return whether a blob that was just not found may be here all the same."""
        ...


class CheckFS:
    """Look-ups below /check, by inode number."""

    def __init__(
        self,
        blobs: Blobs,
        big: Big,
        *,
        in_thread: Callable[[Callable[[], bool]], Awaitable[bool]],
    ) -> None:
        self._blobs = blobs
        self._big = big
        self._in_thread = in_thread

    def has(self, inode: int) -> bool:
        """Whether the inode is one of the directories here."""
        return inode == CHECK or _PAIRS <= inode < INODE_END

    async def lookup(self, parent: int, name: bytes) -> int | None:
        """The inode of a directory, or of a big blob; None: look in the next layer."""
        if parent == CHECK:
            return _PAIRS + int(name, 16) if _PAIR.fullmatch(name) is not None else None
        if _REST.fullmatch(name) is None:
            raise OSError(errno.ENOENT, "no name of a blob")
        d = digest(f"{parent - _PAIRS:02x}{name.decode()}")
        with suppress(BlobMissingError):
            if (inode := await self._check(d)) is not None:
                return inode
        if self._blobs.has_silent_disk():  # A thread waits longer for it, as the kernel will.
            await self._in_thread(lambda: self._blobs.is_whole(d))
        return None

    async def _check(self, d: Digest) -> int | None:
        if self._blobs.is_trusted(d) or not self._blobs.has(d):
            return None
        if self._big.size(d) is not None:
            return self._big.inode(d)
        if self._blobs.size(d) <= INLINE_HASH_BYTES_MAX and self._blobs.is_cached(d):
            self._blobs.is_whole(d)
        else:
            await self._in_thread(lambda: self._blobs.is_whole(d))
        return None
