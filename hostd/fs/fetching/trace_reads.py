"""Converts between the entries of a trace and the content that they name. These functions block.

An entry is the node number of a file in its image's index. An entry for one chunk of a large file
also has the chunk's number, plus one, in its high bits.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from hostd.fs.index import IndexReader
from hostd.fs.recording import READS_MAX
from hostd.ids import Digest

LIBRARY_BYTES_MAX: Final = 64 << 20
"""A file up to this size is fetched whole. Of a larger one, only the used chunks are fetched."""
_CHUNK_SHIFT: Final = 48
_CHUNKS_MAX: Final = 2**14
"""With this limit, an entry fits into a signed number of 64 bits."""

Reads = Sequence[int]
"""The entries of a trace, in the order in which they were first read."""


class Part(NamedTuple):
    """A blob, or one of its chunks. Unlike an entry, it means the same in every image."""

    blob: Digest
    chunk: int | None = None


def fits(index: IndexReader, reads: Reads) -> bool:
    """Return whether all entries name files of an image, or chunks of its large files."""
    nodes = {nid for _, nid in index.walk()}
    for entry in reads:
        high, nid = divmod(entry, 1 << _CHUNK_SHIFT)
        if nid not in nodes or not 0 <= high <= _CHUNKS_MAX:
            return False
        if high and index.stat(nid).size <= LIBRARY_BYTES_MAX:
            return False
    return True


def parts_of(index: IndexReader, reads: Reads) -> dict[Part, int]:
    """Return the content of a trace in its order, each part with the size of its whole file."""
    parts = {}
    for entry in reads:
        high, nid = divmod(entry, 1 << _CHUNK_SHIFT)
        if (blob := index.digest(nid)) is not None:
            parts[Part(blob, high - 1 if high else None)] = index.stat(nid).size
    return parts


def reads_of(index: IndexReader, parts: Iterable[Part]) -> Reads:
    """Return the entries for those parts that an image has."""
    nodes: dict[Digest, int] = {}
    for blob, _, nid in index.files_with_blobs():
        nodes.setdefault(blob, nid)
    reads = []
    for blob, chunk in parts:
        if blob not in nodes:
            continue
        reads.append(nodes[blob])
        if chunk is None or chunk >= _CHUNKS_MAX:
            continue
        if index.stat(nodes[blob]).size > LIBRARY_BYTES_MAX:
            reads.append(((chunk + 1) << _CHUNK_SHIFT) | nodes[blob])
    return joined(reads)


def joined(*traces: Reads) -> Reads:
    """Return the entries of some traces of one image, each once."""
    return tuple(dict.fromkeys(entry for each in traces for entry in each))[:READS_MAX]


def files_without_chunks(parts: dict[Part, int]) -> set[Digest]:
    """Return the large files of which a trace does not say what was used."""
    large = {part.blob for part, size in parts.items() if size > LIBRARY_BYTES_MAX}
    return large - {part.blob for part in parts if part.chunk is not None}
