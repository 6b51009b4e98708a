"""The changes that an ended container has made to a versioned volume.

They may be committed days later. Those that collide are kept as conflicts, and fail the attempt
if its end has been held back for them.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Final

import msgspec

from hostd.errors import (
    ConflictError,
    InvalidError,
    NotFoundError,
    PermissionDeniedError,
    QuotaExceededError,
)
from hostd.fs import FileSystem, ImageStore, RootFS
from hostd.fs.ownership import Owner
from hostd.fs.saving.layer_record import LayerRecord
from hostd.fs.saving.merging import Merge
from hostd.ids import ImageId
from hostd.model.conflicts import VolumeAuthor
from hostd.runtime.saving.source import LayerOrigin, LayerSource
from hostd.runtime.volumes.committed import Committed
from hostd.runtime.volumes.volume_overlay import VolumeOverlay
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.store.files.conflicts import CommitRecord

NOT_SYNCED: Final = "they were written without fsync before a reboot, and may be torn"


class VolumeOrigin(LayerOrigin, frozen=True, kw_only=True):
    """The record of a volume's layer. Its one image is the version below it."""

    account: Owner | None = None
    """The account to which the container's files appeared to belong."""
    is_cache: bool = False
    """See ``Merge``."""


def gang_mark(root: RootFS) -> Path:
    """Return the file that exists while a layer is committed only with those of other ranks."""
    return root.upper.with_name("of-gang")


def version_below(root: RootFS) -> ImageId:
    """Return the version of the volume that an earlier daemon has mounted. This blocks.

    The root itself may name a plain copy of that version, which no other host has. The copy has
    the same files, so it serves for a layer without a readable record, such as a read-only one.
    """
    try:
        origin = msgspec.msgpack.decode(LayerRecord(root.upper).read(), type=VolumeOrigin)
    except OSError, msgspec.DecodeError:
        return root.images[0]
    return origin.images[0]


class VolumeLayer(LayerSource):
    """Commits one writable layer."""

    def __init__(
        self,
        fs: FileSystem,
        images: ImageStore,
        writer: VolumeWriter,
        root: RootFS,
        origin: VolumeOrigin,
    ) -> None:
        super().__init__(fs, root, origin)
        self.overlay: VolumeOverlay | None = None
        self._image_store = images
        self._writer = writer
        self._origin = origin

    async def save(self) -> None:
        """Commit what the container's earlier commits lack."""
        try:
            if await self._writer.exists(self.subject.id):
                # After a reboot, the files of a rank fit those of its peers no more.
                is_apart = self.is_recovered and await asyncio.to_thread(
                    gang_mark(self.root).exists
                )
                await self._save(may_commit=not is_apart)
        except PermissionDeniedError:  # A cloud instance has no right to an ended job's volumes.
            await self._save(may_commit=False)

    async def _save(self, *, may_commit: bool) -> None:
        subject = self.subject
        overlay = self.overlay = self.overlay or await self._open()
        overlay.image = await self._writer.fetch_base(overlay.image)
        reading = await asyncio.to_thread(overlay.read, allows_partial=True)
        author = VolumeAuthor(
            container_id=subject.container_id, title=subject.title, owner=subject.owner
        )
        if reading is not None and reading.own is not None:
            if self.is_recovered and not self.root.is_durable:
                raise InvalidError(NOT_SYNCED)
            if may_commit:
                merge = reading.merge(is_cache=self._origin.is_cache)
                if self.is_recovered:  # This comes first, so that no crash can skip it.
                    await self._writer.keep_shrunk(subject.id, merge)
                await commit_late(self._writer, subject.id, merge, author)
            else:
                await self._writer.keep_given_up(subject.id, reading.own, author)
        elif overlay.committed.undecided and may_commit:
            await self._writer.drop_undecided(subject.id, author)
        await asyncio.to_thread(overlay.confirm, reading, -1)
        overlay.reader.check_complete()

    async def _open(self) -> VolumeOverlay:
        (image,) = self._origin.images
        committed = await asyncio.to_thread(Committed.read, self.root.upper)
        root = replace(self.root, owner=self._origin.account)
        overlay = VolumeOverlay(self._image_store, root, image, committed)
        overlay.reader.finish()
        return overlay


async def commit_late(
    writer: VolumeWriter, volume_id: str, merge: Merge, author: VolumeAuthor
) -> None:
    """Make a delayed commit. If it is over a quota or was given up, it is kept as conflicts."""
    record = CommitRecord(author=author, keeps_previous=True, is_last=True)
    try:
        await writer.merge(volume_id, merge, record, kept=None)
    except ConflictError as error:
        if not error.fields.get("is_given_up"):
            raise
        await writer.keep_given_up(volume_id, merge.own, author)
    except QuotaExceededError:
        await writer.keep_refused(volume_id, merge.own, author)
    except NotFoundError:
        if await writer.exists(volume_id):
            raise
