"""Makes and merges the packed records of an inventory. The pool runs this for large ones."""

from __future__ import annotations

from pathlib import Path
from struct import Struct
from typing import Final

from hostd.fs.index import IndexReader
from hostd.fs.reclaim.partitions import PARTITIONS, paced

RECORD: Final = Struct("<32sQi")
"""A digest, the blob's size, and a number of references that is negative when they are removed."""


def records_of_index(path: Path, count: int) -> list[bytearray]:
    """Return a record with so many references for each file of a verified index, by partition."""
    logs = [bytearray() for _ in range(PARTITIONS)]
    for name, size, _ in IndexReader(path).files_with_blobs():
        key = bytes.fromhex(name[7:])
        logs[key[0]] += RECORD.pack(key, size, count)
    return logs


def merge_records(log: bytes) -> bytes:
    """Return one record for each blob that has references."""
    counts: dict[bytes, int] = {}
    sizes: dict[bytes, int] = {}
    for key, size, count in paced(RECORD.iter_unpack(log)):
        counts[key] = counts.get(key, 0) + count
        sizes[key] = size or sizes.get(key, 0)
    return b"".join(RECORD.pack(key, sizes[key], count) for key, count in counts.items() if count)
