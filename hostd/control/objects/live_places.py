"""Decides on which host a live volume lies, and whether it is shared through NFS."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from hostd.errors import ConflictError, InvalidError, NoCapacityError, StorageFullError
from hostd.ids import is_guest
from hostd.model.live_volumes import NFS, LiveSettings
from hostd.scheduler.ledger import Host
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.request import LiveTie
from hostd.scheduler.resources import NOTHING
from hostd.shared.units import MIB, size_text
from hostd.store import Store
from hostd.store.files.live_volumes import LiveRow, Place

NAMED_MAX = 5


@dataclass(frozen=True)
class LivePlaces:
    """Used on the leader, whose ledger knows the hosts."""

    store: Store
    allocator: Allocator
    monitor: HostMonitor

    def hosts(self) -> list[Host]:
        """Return the lab's own hosts that have reported to this leader."""
        hosts = (each.host for each in self.allocator.ledger.accounts.values())
        return [each for each in hosts if not is_guest(each.id) and each.capacity != NOTHING]

    def on(self, host: Host, *, is_one_host: bool) -> Place:
        """Return the place on a host. It is shared if another host could mount it."""
        able = [each.id for each in self.hosts() if NFS in each.offers]
        return Place(host.id, is_one_host, not is_one_host and host.id in able and len(able) > 1)

    async def choose(
        self, wanted: LiveSettings, size_bytes: int = 0, avoided: Collection[str] = ()
    ) -> Place:
        """Return the place on the named host, or else on the one that suits best.

        Raises:
            Error: that host is unknown or away, or no host has the room.
        """
        # A host that has just joined or restarted would count as away, and as unable to mount.
        await self.monitor.hear_from_new_hosts()
        leaving = {each.id for each in await self.store.hosts.all() if each.state == "leaving"}
        hosts = [e for e in self.hosts() if e.is_reachable and e.id not in (*avoided, *leaving)]
        if wanted.host:
            named = await self.store.hosts.find(wanted.host)
            if is_guest(named.id):
                raise InvalidError(
                    f"{named.name} is a cloud instance, which cannot keep a live volume",
                    hint="name a host of the lab",
                )
            if not (hosts := [each for each in hosts if each.id == named.id]):
                state = "leaving the cluster" if named.id in leaving else "away"
                raise ConflictError(
                    f"host {named.name} is {state}",
                    hint="name another host; hostctl host list shows their states",
                )
        if not hosts:
            raise NoCapacityError("no other host is there", hint="hostctl host list shows them")

        def suitability(host: Host) -> tuple[int, ...]:
            is_shared = self.on(host, is_one_host=wanted.is_one_host).is_shared
            gpus = 0 if is_shared else len(host.capacity.gpus)  # Its work has only this host's.
            fits = host.disk_free_mib * MIB >= size_bytes
            return fits, not host.closed, is_shared, gpus, host.disk_free_mib

        best = max(hosts, key=suitability)
        if best.disk_free_mib * MIB < size_bytes:
            raise StorageFullError(
                f"the volume's directory needs {size_text(size_bytes)}, and host {best.name} has"
                f" {size_text(best.disk_free_mib * MIB)} free",
                hint="hostctl disk --lab shows what fills the hosts",
            )
        return self.on(best, is_one_host=wanted.is_one_host)

    def tie_of(self, row: LiveRow) -> LiveTie:
        """Return what the scheduler must know of a volume."""
        hosts = {each.id: each for each in self.hosts()}
        own, lacking = (
            hosts.get(row.host_id),
            [e.name for e in hosts.values() if NFS not in e.offers],
        )
        named = ", ".join(sorted(lacking)[:NAMED_MAX])
        is_away = own is None or not own.is_reachable
        # A gang takes its directory along, unless that lies on a host that no other can mount.
        can_move = len(lacking) < len(hosts) and (own is None or is_away or NFS in own.offers)
        is_free = row.follows_gang and can_move
        if row.is_shared or is_free:
            why = named and f"NFS is missing on {named} (hostctl doctor there says why)"
        elif row.is_one_host:
            why = "it was made with --one-host"
        elif len(hosts) <= 1:
            why = "the lab has no other host"
        elif own is not None and NFS not in own.offers:
            why = "that host has no NFS (hostctl doctor there says why)"
        elif len(lacking) == len(hosts) - 1:
            why = "no other host has NFS (hostctl doctor there says why)"
        else:
            why = "other hosts get it only once no work has it mounted"
        name = row.host_name or row.host_id
        return LiveTie(
            row.title, row.host_id, name, row.is_shared or is_free, is_away and not is_free, why
        )

    async def tell_scheduler(self) -> list[LiveRow]:
        """Bring the scheduler's view of the live volumes up to date, and return them."""
        async with self.allocator.reading_rules:
            rows = await self.store.live_volumes.all()
            self.allocator.set_live_volumes({row.id: self.tie_of(row) for row in rows if row.name})
        return rows
