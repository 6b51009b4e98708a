"""Opens one version of a volume for a client's request."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from hostd.control.objects.objects import required
from hostd.control.objects.volumes import Volumes
from hostd.control.storage.leases import Lease
from hostd.control.storage.saves import unsaved_text
from hostd.errors import NotFoundError
from hostd.fs import Tree
from hostd.ids import ImageId
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.runtime.volumes.writers.commit_waits import CommitWaits
from hostd.store import Store


class OpenVersion(NamedTuple):
    """A version's files, and the lease that would keep them."""

    number: int
    tree: Tree
    lease: Lease
    warning: str = ""
    """Why it may lack the present files of a live volume, or those whose commit has failed."""


@dataclass(frozen=True)
class VolumeReads:
    """Finds versions, including those that only a lease keeps."""

    store: Store
    volume_writer: VolumeWriter
    volumes: Volumes
    commit_waits: CommitWaits

    async def open(self, volume_id: str, number: int | None, *, saves: bool = True) -> OpenVersion:
        """Return the version with this number, or the newest. Raises NotFoundError.

        With ``saves``, the newest version of a live volume is made from its present files.
        """
        volume = await required(self.store, volume_id, "volume")
        warning = ""
        if number is None:
            if saves and volume.is_live and self.volume_writer.live is not None:
                warning = await self.volume_writer.live.refresh(volume.id)
            if saves and not volume.is_live:
                await self.commit_waits.before_read(volume.id)
            warning = warning or unsaved_text(await self.store.saves.all(volume.id))
            number, image = await self.volume_writer.newest(volume.id)
        elif lease := await self.store.read_leases.find(volume.id, str(number)):
            image = ImageId(lease.content)
        else:
            image = (await self.volumes.version_of(volume, number)).image_id
        tree = await self.volume_writer.tree(image)
        return OpenVersion(number, tree, Lease(volume.id, str(number), image), warning)

    async def open_conflict(self, volume_id: str, conflict_id: int) -> Tree:
        """Return the lost files among which a conflict's lies. Raises NotFoundError."""
        volume = await required(self.store, volume_id, "volume")
        if (image := await self.store.conflicts.image_of(volume.id, conflict_id)) is None:
            raise no_such_conflict(volume.name, conflict_id)
        return await self.volume_writer.tree(image)


def no_such_conflict(volume: str, conflict_id: int) -> NotFoundError:
    """Return the error for a conflict that was discarded, or never existed."""
    return NotFoundError(
        f"volume {volume} has no conflict {conflict_id}",
        hint=f"hostctl volume conflicts {volume} lists them",
    )
