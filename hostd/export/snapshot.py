"""A private copy of a source's state and indexes, which the daemon's own queries can read."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from hostd.control.jobs.job_files import JobFiles
from hostd.errors import BlobCorruptError
from hostd.export.sources import Sources
from hostd.fs import CAS, ImageStore, Node
from hostd.fs.versions.patching import view_of
from hostd.ids import Digest, ImageId
from hostd.store.artifacts import Artifacts
from hostd.store.files.attempt_files import AttemptFiles
from hostd.store.files.earlier_attempts import EarlierAttempts
from hostd.store.files.live_volumes import LiveVolumes
from hostd.store.files.saves import Saves
from hostd.store.files.workspaces import WorkspaceRows
from hostd.store.reading import Reader
from hostd.store.snapshot import prepare_for_reading
from hostd.store.volumes import Volumes
from hostd.store.work.job_logs import JobLogs
from hostd.store.work.job_records import JobRecords


class Snapshot:
    """Offers what ``JobFiles`` needs of a daemon's store, file system and live volumes."""

    def __init__(self, sources: Sources, reader: Reader, scratch: Path) -> None:
        self.sources = sources
        self.reader = reader
        self.scratch = scratch
        self.images = ImageStore(CAS(scratch / "cas"), scratch / "images")
        self.artifacts = Artifacts(reader)
        self.attempt_files = AttemptFiles(reader)
        self.earlier_attempts = EarlierAttempts(reader)
        self.job_logs = JobLogs(reader)
        self.jobs = JobRecords(reader)
        self.live_volumes = LiveVolumes(reader)
        self.saves = Saves(reader)
        self.volumes = Volumes(reader)
        self.workspaces = WorkspaceRows(reader)
        parts: Any = self  # Any: it has only the reading side of the three classes.
        self.job_files = JobFiles(parts, self.images, parts, parts, keeps_pieces=True)
        self._indexes: set[Digest] = set()

    async def have_index(self, image: ImageId) -> None:
        """Copy what tells an image's files into the scratch directory. Raises BlobError."""
        manifest = self.images.adopt(image, self.sources.manifest(image))
        for blob in set(manifest.own_blobs()) - self._indexes:
            self.images.cas.put_bytes(self.sources.read(blob), sync=False)
            self._indexes.add(blob)

    async def refresh(self, _volume_id: str) -> None:
        """Do nothing, because no host runs that could save a live volume."""

    async def root_of(self, image: ImageId) -> Node:
        """Return an image's top directory, whose nodes are read on demand. Raises BlobError."""
        await self.have_index(image)
        return view_of(self.images, image).tree.root

    def forget_indexes(self) -> None:
        """Free the scratch space of the item that is done."""
        while self._indexes:
            self.images.cas.delete(self._indexes.pop())


async def open_copy(path: Path) -> Reader:
    """Give a copy of any release's state all present tables, open it, and unlink it.

    It has sealed secrets and jobs' variables, which a killed export must not leave behind.
    """
    try:
        prepare_for_reading(path)
    except BlobCorruptError as error:
        error.hint = "name a backup or another host's data first, and this source after it"
        raise
    reader = await Reader.open(path)
    path.unlink()
    return reader
