"""The work on large indexes that a process of the pool can do. Each function may be repeated."""

from __future__ import annotations

import functools
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import BinaryIO

from blake3 import blake3

from hostd.fs.erofs import stream_index
from hostd.fs.erofs_format import LABEL_OFFSET, BlobFiles, label_field
from hostd.fs.index import IndexReader
from hostd.fs.tree import Node, Tree
from hostd.fs.versions.amending import Amender
from hostd.fs.versions.patches import composed, decode_layer
from hostd.fs.versions.summary import Summary
from hostd.fs.versions.view import View, unchanged_blob_files


def write_amended(
    patches: Sequence[bytes], added_entries: int, label: bytes, source: int, target: int
) -> bool:
    """Write an index with encoded patches, and return whether they add extended attributes."""
    with _emptied(target) as out:
        amender = Amender(IndexReader.of_descriptor(source), out, added_entries=added_entries)
        amender.write(functools.reduce(composed, map(decode_layer, patches)))
    os.pwrite(target, label_field(label), LABEL_OFFSET)
    return amender.has_added_xattrs


def write_owned(uid: int, gid: int, spared: range, label: bytes, source: int, target: int) -> None:
    """Write the result of ``IndexReader.with_owner``."""
    with _emptied(target) as out:
        out.write(IndexReader.of_descriptor(source).with_owner(uid, gid, spared=spared))
    os.pwrite(target, label_field(label), LABEL_OFFSET)


def write_streamed(tree: Tree, linked: Mapping[Node, int], out: BinaryIO, scratch: str) -> Summary:
    """Write a tree's index to an empty file. ``linked`` is the result of ``further_names``."""
    summary = Summary(tree.root)

    def copied(directory: Node) -> BlobFiles | None:
        if (files := unchanged_blob_files(directory)) is not None:
            summary.add_blob_files(files.blobs)
        return files

    with TemporaryFile(dir=scratch) as spare:
        stream_index(tree, out, spare, summary.add, copied, linked)
    summary.count_once(linked)
    return summary


def validate(hexdigest: str, scratch: str, index: int, *, is_streamed: bool) -> None:
    """Raise BlobCorruptError unless an index is just as hostd would write it."""
    reader = IndexReader.of_descriptor(index)

    def is_as_streamed() -> bool:
        hasher = blake3()
        with TemporaryFile(dir=scratch) as file, TemporaryFile(dir=scratch) as spare:
            stream_index(View(reader, ()).tree, file, spare, len, lambda _: None)
            file.seek(0)
            while piece := file.read(1 << 20):
                hasher.update(piece)
        return hasher.hexdigest() == hexdigest

    reader.path = Path(os.readlink(reader.path))  # Errors name the file.
    reader.validate(is_as_streamed if is_streamed else None)


def _emptied(descriptor: int) -> BinaryIO:
    """Return a descriptor's file, without what a killed process may have written to it."""
    os.ftruncate(descriptor, 0)
    os.lseek(descriptor, 0, os.SEEK_SET)
    return open(descriptor, "wb", closefd=False)
