"""Reading every blob again, now and then: media rot without telling anybody.

A bit that changes on the disk alone leaves its file's times as they were. What changed before the
disk was mounted is found at the first use (``checkfs.py``); what changes later is read as it is.
(fs-verity would find that, where a file system has it; ext4 as Debian makes it has not.) A damaged
blob goes to quarantine and is fetched again; roots that are made, and files that are opened, from
then on have the good bytes.

What the scrub read from the disk is dropped from the page cache again, unless it was there before.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from hostd.errors import BlobMissingError, Error
from hostd.fs.cas import CAS
from hostd.fs.fetch import Fetcher
from hostd.ids import Digest
from hostd.log import get_logger

log = get_logger(__name__)

RATE_BYTES_S: Final = 20e6
"""Of the background scrub: 1 TB in 14 hours, a few percent of a disk and of a core."""
FILE_BYTES: Final = 1 << 20
"""Each file counts as at least so large, since it costs a seek and some system calls."""
PAUSE_S: Final = 24 * 3600.0
"""Between two passes."""
BEGIN_S: Final = 10 * 60.0
"""After the start of the daemon: people wait for a host that has just come up."""
PARTS: Final = 256


@dataclass(frozen=True, slots=True, kw_only=True)
class Scrubbed:
    """What was found so far."""

    blobs: int = 0
    bytes: int = 0
    damaged: tuple[Digest, ...] = ()
    healed: int = 0
    """Of the damaged ones: fetched again."""
    done: float = 0.0
    """Part of the store that was read, 0 to 1."""


class Scrubber:
    """Verifies a store, part by part."""

    def __init__(self, cas: CAS, fetcher: Fetcher) -> None:
        self._cas = cas
        self._fetcher = fetcher
        self._mark = cas.root / "scrubbed"
        self.last = Scrubbed()

    async def run(self) -> None:
        """Scrub for ever, slowly; goes on where the last daemon stopped."""
        await asyncio.sleep(BEGIN_S)
        while True:
            async for _ in self.scrub(first=_read_number(self._mark), rate_bytes_s=RATE_BYTES_S):
                pass
            await asyncio.sleep(PAUSE_S)

    async def scrub(
        self, *, first: int = 0, rate_bytes_s: float = float("inf")
    ) -> AsyncGenerator[Scrubbed]:
        """Verify all blobs; yields what was found so far after each of 256 parts."""
        found = Scrubbed()
        for part in range(first, PARTS):
            blobs, size, damaged = await asyncio.to_thread(self._verify_part, part)
            healed = sum([await heal(self._fetcher, d) for d in damaged])
            found = self.last = Scrubbed(
                blobs=found.blobs + blobs,
                bytes=found.bytes + size,
                damaged=(*found.damaged, *damaged),
                healed=found.healed + healed,
                done=(part + 1) / PARTS,
            )
            with suppress(OSError):  # A full disk costs the next daemon a repetition, no more.
                await asyncio.to_thread(self._mark.write_text, f"{(part + 1) % PARTS}\n")
            yield found
            await asyncio.sleep(max(size, blobs * FILE_BYTES) / rate_bytes_s)

    def _verify_part(self, part: int) -> tuple[int, int, Sequence[Digest]]:
        """In a thread: count and size of the blobs of one directory, and the damaged ones."""
        size, damaged = 0, []
        names = self._cas.names(part)
        for d in names:
            found = verify_quietly(self._cas, d)
            if found is None:
                damaged.append(d)
            else:
                size += found
        return len(names), size, damaged


def verify_quietly(cas: CAS, d: Digest) -> int | None:
    """The size of a blob that is whole, 0 when it is not here; None: it was damaged.

    The page cache is afterwards as it was before.
    """
    try:
        was_cached = cas.is_cached(d)
        return _forget_pages(cas.path(d), keep=was_cached) if cas.verify(d) else None
    except BlobMissingError, FileNotFoundError:
        return 0


async def heal(fetcher: Fetcher, d: Digest) -> bool:
    """Replace a blob that is in quarantine; False: nobody has it."""
    log.error("blob was damaged on the disk and is in quarantine", blob=d)
    try:
        await fetcher.fetch(d)
    except Error as error:
        log.warning("damaged blob cannot be replaced", blob=d, why=error.text)
        return False
    return True


def _forget_pages(path: Path, *, keep: bool) -> int:
    """The file's size; its pages leave the page cache unless they were wanted before."""
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        if not keep:
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
        return os.fstat(fd).st_size
    finally:
        os.close(fd)


def _read_number(path: Path) -> int:
    try:
        return int(path.read_text()) % PARTS
    except OSError, ValueError:
        return 0
