"""The parts of the daemon that live volumes use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from hostd.fs import FileSystem, ImageStore, Node
from hostd.fs.garbage import Secure
from hostd.ids import now_us
from hostd.peer import Cluster, trust
from hostd.runtime.homes.home_sizes import LIVE_VOLUMES
from hostd.runtime.homes.saved_directory import Locate
from hostd.runtime.saving.pending import PendingSaves
from hostd.runtime.volumes.live.directory import LiveDirectory
from hostd.runtime.volumes.live.requests import LiveRequests
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.store import Store
from hostd.store.files.live_volumes import ClaimLiveVolume, EndLiveClaims, LiveRow

if TYPE_CHECKING:
    from hostd.runtime.allocation import Allocation


@dataclass(frozen=True, kw_only=True)
class LiveParts:
    """What both the keeper of the directories and the mounts of containers need."""

    store: Store
    cluster: Cluster
    fs: FileSystem
    images: ImageStore
    writer: VolumeWriter
    requests: LiveRequests
    pending: PendingSaves
    secure: Secure
    locate: Locate
    has_checkpoint: Callable[[Node], bool]
    """Tells whether a job could continue from some of the files that have changed."""
    data_dir: Path
    run_dir: Path
    claims: set[tuple[str, str]] = field(default_factory=set)
    """The pairs of a volume and a container that this host holds. Its other claims are stale."""
    allocations: dict[str, Allocation] = field(default_factory=dict)
    """The same object as ``Allocations.unclosed``."""

    @property
    def servers(self) -> Path:
        """The directory with one entry for each NFS server."""
        return self.run_dir / "live-servers"

    @property
    def tls_files(self) -> list[str]:
        """The files by which a relay proves that it is this host."""
        names = trust.CA_CERTIFICATE, trust.HOST_CERTIFICATE, trust.HOST_KEY
        return [str(self.data_dir / "pki" / name) for name in names]

    def directory(self, name: str) -> LiveDirectory:
        """Return a volume's directory on this host, which may not exist."""
        return LiveDirectory(self.data_dir / LIVE_VOLUMES / name)

    async def claim(self, row: LiveRow, container_id: str, title: str, *, writes: bool) -> None:
        """Claim a volume. ``end_claim`` must follow, also after an error."""
        self.claims.add((row.id, container_id))
        claim = ClaimLiveVolume(
            at_us=now_us(),
            volume_id=row.id,
            epoch=row.epoch,
            is_shared=row.is_shared,
            container_id=container_id,
            host_id=self.cluster.host_id,
            title=title,
            writes=writes,
        )
        await self.store.propose(claim)

    async def end_claim(self, volume_id: str, container_id: str) -> None:
        """End a claim. If this raises, the claim is stale, and the keeper ends it later."""
        self.claims.discard(pair := (volume_id, container_id))
        await self.store.propose(EndLiveClaims(at_us=now_us(), claims=(pair,)))
