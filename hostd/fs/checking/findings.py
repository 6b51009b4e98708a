"""The result of a check, and the hashing that it leaves to the background."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from hostd.fs.cas import CAS
from hostd.fs.fetch import Fetcher
from hostd.fs.scrub import heal, verify_quietly
from hostd.ids import Digest

HASH_AFTER_S: Final = 15.0
HASH_BYTES_S: Final = 100e6
"""How soon and how fast an image in use is hashed after the disk was mounted."""
BATCH_BYTES: Final = 4 << 20
FILE_BYTES_MIN: Final = 32 << 10
"""Each file counts as at least so large, since it costs a seek and some system calls."""


@dataclass(slots=True)
class Finding:
    """What a check has found out about a set of blobs."""

    needs_check_layer: bool = False
    """Some may not have been hashed since the disk was mounted, so ``checkfs.py`` guards reads."""
    may_lack: bool = False
    """Some may be absent."""


async def hash_slowly(
    cas: CAS, fetcher: Fetcher, finding: Finding, unhashed: Iterable[Digest]
) -> None:
    """Hash what nobody has read yet, so that later roots need no check layer."""
    await asyncio.sleep(HASH_AFTER_S)
    rest = iter(unhashed)
    while True:
        size, damaged = await asyncio.to_thread(_hash_batch, cas, rest)
        for name in damaged:
            await heal(fetcher, name)
        if size < BATCH_BYTES:
            break
        await asyncio.sleep(size / HASH_BYTES_S)
    finding.needs_check_layer = False


def _hash_batch(cas: CAS, names: Iterator[Digest]) -> tuple[int, list[Digest]]:
    """Hash the next blobs, and return their size and the damaged ones."""
    cas.refresh()
    total = 0
    damaged = []
    for name in names:
        if cas.unhashed([name]):
            size = verify_quietly(cas, name)
            if size is None:
                damaged.append(name)
            total += max(size or 0, FILE_BYTES_MIN)
            if total >= BATCH_BYTES:
                break
    return total, damaged
