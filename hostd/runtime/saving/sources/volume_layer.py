"""The changes that an ended container has made to a versioned volume.

They may be committed days later, so they replace nothing that others have committed meanwhile. The
files that are left out for that reason are kept as conflicts.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from typing import Final

import msgspec

from hostd.errors import InvalidError, NotFoundError, PermissionDeniedError, QuotaExceededError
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

NOT_SYNCED: Final = "they were written without fsync before a reboot, and may be torn"


class VolumeOrigin(LayerOrigin, frozen=True, kw_only=True):
    """The record of a volume's layer. Its one image is the version below it."""

    account: Owner | None = None
    """The account to which the container's files appeared to belong."""
    trusts_times: bool = True
    """See ``Merge``."""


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
        self.written_at_ns: int | None = None
        self._image_store = images
        self._writer = writer
        self._origin = origin

    async def save(self) -> None:
        """Commit what the container's earlier commits lack."""
        try:
            if await self._writer.exists(self.subject.id):
                await self._save(may_commit=True)
        except PermissionDeniedError:  # A cloud instance has no right to an ended job's volumes.
            await self._save(may_commit=False)

    async def _save(self, *, may_commit: bool) -> None:
        subject = self.subject
        overlay = self.overlay = self.overlay or await self._open()
        overlay.image = await self._writer.fetch_base(overlay.image)
        reading = await asyncio.to_thread(overlay.read, allows_partial=True)
        if reading is not None and reading.own is not None:
            if self.is_recovered and not self.root.is_durable:
                raise InvalidError(NOT_SYNCED)
            author = VolumeAuthor(
                container_id=subject.container_id, title=subject.title, owner=subject.owner
            )
            if may_commit:
                trusts_times = self._origin.trusts_times
                merge = Merge(reading.own, reading.seen.root, self.written_at_ns, trusts_times)
                merge.is_late = self.written_at_ns is None
                if self.is_recovered:  # This comes first, so that no crash can skip it.
                    await self._writer.keep_shrunk(subject.id, merge)
                await commit_late(self._writer, subject.id, merge, author)
            else:
                await self._writer.keep_given_up(subject.id, reading.own, author)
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
    """Make a delayed commit. One that is over a quota is kept among the conflicts."""
    try:
        await writer.change(volume_id, merge, author=author, may_repeat=True, keeps_previous=True)
    except QuotaExceededError:
        await writer.keep_refused(volume_id, merge.own, author)
    except NotFoundError:
        if await writer.exists(volume_id):
            raise
