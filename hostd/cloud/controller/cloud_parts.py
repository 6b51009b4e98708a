"""What the steps of the cloud's controller work with."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Protocol

from hostd.clock import Clock
from hostd.cloud.bootstrap.boot import Boot
from hostd.cloud.controller.cloud_books import Books
from hostd.cloud.providers.provider import Provider
from hostd.ids import HostId
from hostd.model.cloud import Pool
from hostd.scheduler.loop import Allocator
from hostd.scheduler.request import VolumeUse

SECOND_US = 1_000_000


class Lab(Protocol):
    """The rest of the leader. Each method may be repeated, and may fail with ``Error``."""

    async def cluster_id(self) -> str:
        """What instances are tagged with."""

    async def provider(self, pool: Pool) -> Provider:
        """A pool's cloud; the lab closes it."""

    def seal(self, secrets: dict[str, str]) -> str:
        """For a row."""

    def unseal(self, text: str) -> dict[str, str]:
        """The reverse."""

    async def drain_host(self, host_id: HostId, reason: str, until_us: int) -> None:
        """Let its work end, and stop what still runs then."""

    async def preempt(self, host_id: HostId, reason: str, owner: str | None = None) -> None:
        """Have the jobs of a host go on elsewhere; with an owner, all of that one's work."""

    def has_removed(self, host_id: HostId) -> bool:
        """Return whether a host was removed from the cluster, so that it cannot come back."""

    def awaits_upgrade(self, host_id: HostId) -> bool:
        """Return whether a host is connected with another release, and so takes only its lease."""

    def is_saving(self, host_id: HostId) -> bool:
        """Whether it still sends files of containers that have ended."""

    async def is_settled(self, host_id: HostId) -> bool:
        """Ask it anew: whether it runs nothing, and the lab has all files and logs of its work."""

    async def remove_host(self, host_id: HostId, reason: str) -> None:
        """Take it out of the cluster; nothing if it is not in it."""

    def sent_to_lab_bytes(self, host_id: HostId) -> int:
        """As it has reported last; 0 if it has not."""

    async def volume_bytes(self, volume: VolumeUse) -> int:
        """Return the size of a volume's newest version, or of the mounted directory of that."""

    async def alert(self, pool: str, kind: str, text: str) -> None:
        """Notify the admins, at most once a day for each pool and kind of trouble."""

    def event(self, action: str, target: str) -> None:
        """Show something among the cluster's events."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Parts:
    """Of one leader."""

    books: Books
    lab: Lab
    boot: Boot
    allocator: Allocator
    clock: Clock

    def is_reachable(self, host_id: HostId) -> bool:
        """Whether a host is connected, and has told what it runs."""
        account = self.allocator.ledger.accounts.get(host_id)
        return account is not None and account.host.is_reachable
