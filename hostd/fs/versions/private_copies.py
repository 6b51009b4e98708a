"""Writes the copies that ``flats.py`` keeps. The functions block; the pool does large work."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial, reduce
from pathlib import Path
from typing import Final

from msgspec import UNSET
from msgspec.structs import replace

from hostd.fs.cas import CAS, hash_fd
from hostd.fs.durable import storage_errors
from hostd.fs.image import (
    POOLED_INDEX_BYTES,
    POOLED_PATCH_BYTES,
    ImageManifest,
    ImageStore,
    OwnedCopy,
)
from hostd.fs.ownership import Owner
from hostd.fs.shifted import WORKSPACE_IDS
from hostd.fs.stamps import stamp_of
from hostd.fs.versions import index_tasks
from hostd.fs.versions.amending import NotAmendable
from hostd.fs.versions.patches import Patches, composed, pieced
from hostd.fs.versions.patching import Change, save_plain
from hostd.fs.versions.pieces import joined
from hostd.fs.writer import BLOB_MODE
from hostd.ids import Digest, ImageId, digest
from hostd.pool.processes import POOL
from hostd.pool.tasks import Lane

AMENDED_ENTRIES_MIN: Final = 2_000
"""A smaller index is written anew within milliseconds."""


def save_plain_copy(images: ImageStore, image: ImageId, label: bytes) -> ImageId:
    """Store a plain image with the files of a patched one, whose pieces must be here."""
    manifest = images.manifest(image)
    if manifest.patches and manifest.patches.parts and manifest.entries >= AMENDED_ENTRIES_MIN:
        with suppress(NotAmendable):
            return _save_amended(images, image, manifest.patches, label)
    return save_rewritten_copy(images, image, label)


def save_rewritten_copy(images: ImageStore, image: ImageId, label: bytes) -> ImageId:
    """Do what ``save_plain_copy`` does, by writing the whole index anew."""
    manifest = images.manifest(image)
    volume = manifest.volume or ""
    return save_plain(
        images, image, Change(), manifest.config, sync=False, volume=volume, label=label
    )


def _save_amended(images: ImageStore, image: ImageId, patches: Patches, label: bytes) -> ImageId:
    manifest = images.manifest(image)
    added_entries = manifest.entries - images.manifest(images.base_of(image)).entries
    layers = images.patches_of(image)  # This also stores the chunk lists of their big files.
    if any(map(pieced, layers)):
        joined(images.cas, reduce(composed, layers), sync=False)
    rows = [images.patches.rows(each) for each in patches.parts]
    write = partial(index_tasks.write_amended, rows, added_entries, label)
    is_pooled = sum(map(len, rows)) >= POOLED_PATCH_BYTES
    source = images.cas.open(Digest(manifest.index))
    copy, has_added_xattrs = _derive_index(images.cas, manifest, source, write, is_pooled=is_pooled)
    copy = replace(copy, patches=UNSET, xattrs=manifest.xattrs or has_added_xattrs)
    return images.save_manifest(copy, sync=False)


def save_owned_copy(images: ImageStore, image: ImageId, owner: Owner, label: bytes) -> ImageId:
    """Store a copy of a plain or extended image in which all files have one owner."""
    manifest = images.manifest(image)
    index = images.open_index(image)
    # The files of a workspace's own services, such as a database, keep their owners.
    write = partial(index_tasks.write_owned, owner.uid, owner.gid, WORKSPACE_IDS, label)
    is_pooled = index.size_bytes >= POOLED_INDEX_BYTES
    source = os.open(index.path, os.O_RDONLY | os.O_CLOEXEC)
    copy, _ = _derive_index(images.cas, manifest, source, write, is_pooled=is_pooled)
    copy = replace(copy, patches=UNSET, is_extended=UNSET, owned_copy=OwnedCopy(image, owner))
    return images.save_manifest(copy, sync=False)


def _derive_index[T](
    cas: CAS,
    manifest: ImageManifest,
    source: int,
    write: Callable[[int, int], T],
    *,
    is_pooled: bool,
) -> tuple[ImageManifest, T]:
    """Store what ``write`` makes of an open index, and close that.

    Returns:
        A manifest that names the new index, and the result of ``write``.
    """
    with storage_errors(), ExitStack() as stack:
        stack.callback(os.close, source)
        cas.check_room(manifest.index_bytes)
        path = cas.directory_for(manifest.index_bytes).scratch.name()
        target = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, BLOB_MODE)
        stack.callback(os.close, target)
        stack.callback(Path(path).unlink, missing_ok=True)
        if is_pooled:
            lane = Lane("writing an index", manifest.volume or "")
            result = POOL.submit(write, lane, descriptors=(source, target)).result()
        else:
            result = write(source, target)
        status = os.fstat(target)
        hexdigest = hash_fd(target, status)
        name = digest(hexdigest)
        if not cas.is_verified(name) or not cas.is_whole(name):  # Else an equal one may be mounted.
            stamp = stamp_of(cas.adopt(name, path))
            cas.record([(bytes.fromhex(hexdigest), stamp)], persist=False)
    return replace(manifest, index=name, index_bytes=status.st_size), result
