"""Combines the recorded layout with the hosts that the cluster has at this moment."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING

from hostd.ids import HostId, is_guest
from hostd.peer.storage.external import ExternalStore, Role
from hostd.peer.storage.layout import Owners, assign, preference
from hostd.store.files.storage_layout import Layout

if TYPE_CHECKING:
    from hostd.peer.cluster import Cluster
    from hostd.store import Store


class Placement:
    """Says where content belongs, and how many copies it needs. Pure and immutable."""

    def __init__(self, layout: Layout, hosts: Collection[HostId], external: Role | None) -> None:
        """``hosts`` are those that stay in the lab. One that the layout lacks is a stand-in."""
        self.layout = layout
        self.hosts = hosts
        known = {host: layout.capacities.get(host, 1) for host in hosts}
        self.capacities: Mapping[HostId, int] = {
            host: size for host, size in known.items() if size > 0
        } or dict.fromkeys(hosts, 1)
        worth = {None: 0, "extra": 0, "replica": 1, "owner": layout.replicas}[external]
        self.copies = max(1, min(layout.replicas, len(self.capacities) + worth))
        """How many copies each blob needs: ``replicas``, if the lab has so many holders."""
        self.external_copies = worth or int(external is not None and len(hosts) == 1)
        """The external store counts as so many of them. A lone host may rely on any."""
        self._orders: dict[Owners, Owners] = {}
        self._owners = self.copies - worth

    def order(self, partition: int) -> Owners:
        """Return the hosts in the order in which they take the blobs of a partition."""
        owners = self.layout.owners[partition]
        if owners not in self._orders:
            self._orders[owners] = preference(owners, self.capacities)
        return self._orders[owners]

    def owners(self, partition: int) -> Owners:
        """Return the hosts that keep a partition when all have room."""
        return self.order(partition)[: self._owners]


class Placements:
    """Gives the parts of a host the current placement, and the hosts that they can ask."""

    def __init__(
        self,
        cluster: Cluster,
        store: Store,
        *,
        replicas: Callable[[], int],
        external: ExternalStore | None,
    ) -> None:
        self.cluster = cluster
        self.external = external
        self._replicas = replicas
        self._store = store
        self._terms: tuple[Role | None, int] | None = None
        self._last: tuple[Layout | None, Placement] | None = None
        self._noticed_at_s: dict[tuple[HostId, int], float] = {}

    @property
    def replicas(self) -> int:
        """This host's setting. The leader's is in the layout, and counts for all hosts."""
        return self._replicas()

    def members(self) -> set[HostId]:
        """Return all hosts of the lab, whether they answer or not."""
        if self.cluster.peers is None:  # A restored state names hosts of another time.
            return self.present()
        return {host for host in self.cluster.hosts if not is_guest(host)} | self.present()

    def present(self) -> set[HostId]:
        """Return this host, and those of the lab that it is connected to."""
        peers = self.cluster.peers
        return {self.cluster.host_id, *(peers.lab if peers is not None else ())}

    def unwell(self) -> dict[HostId, float]:
        """Return the other hosts that are connected but unwell, and for how many seconds."""
        hosts = self.cluster.unwell_hosts()
        if not hosts:
            return {}
        now_s = time.monotonic()
        noticed = {}
        for host in hosts & self.present() - {self.cluster.host_id}:
            # The other host's clock only tells one stall from the next.
            key = host, min(e.since_us for e in self.cluster.conditions[host] if e.affects_host)
            noticed[key] = self._noticed_at_s.get(key, now_s)
        self._noticed_at_s = noticed
        return {host: now_s - at_s for (host, _), at_s in noticed.items()}

    def is_dispensable(self, host: HostId) -> bool:
        """Return whether a host is unwell, and the well ones should have a copy of everything."""
        unwell = self.unwell()
        return host in unwell and len(unwell) + len(self.members() - self.present()) < self.replicas

    def staying(self) -> set[HostId]:
        """Return the hosts of the lab that are not about to leave it."""
        leaving = {row.id for row in self.cluster.hosts.values() if row.state == "leaving"}
        return self.members() - leaving or self.members()

    def name_of(self, host: HostId) -> str:
        """Return a host's name for messages."""
        row = self.cluster.hosts.get(host)
        return row.name if row is not None else host

    def latest(self) -> Placement | None:
        """Return what ``current`` has last returned."""
        return self._last and self._last[1]

    async def current(self) -> Placement:
        """Return the placement. Until the leader has recorded a layout, all hosts count alike."""
        recorded, hosts = await self._store.storage_layout.get(), self.staying()
        role = self.external.role if self.external is not None else None
        # The bucket becomes the owner when all hosts have agreed, and an admin changes replicas.
        if (terms := (role, self.replicas)) != self._terms:
            self._terms, self._last = terms, None
        if self._last is None or self._last[0] is not recorded or self._last[1].hosts != hosts:
            equal = dict.fromkeys(hosts, 1)
            layout = recorded or Layout(
                replicas=self.replicas,
                capacities=equal,
                owners=assign((), equal, self.replicas),
                is_counted=len(self.members()) == 1,
            )
            self._last = recorded, Placement(layout, hosts, role)
        return self._last[1]
