"""The steps of a rolling upgrade: plan, install beside the running version, change one host."""

from __future__ import annotations

import asyncio
import re
from dataclasses import dataclass
from typing import TYPE_CHECKING

from hostd.errors import ConflictError, Error
from hostd.ids import Digest, HostId, is_guest
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan
from hostd.peer import Cluster, Upgrades
from hostd.peer.storage.copies import Copies
from hostd.peer.upgrade import (
    BUNDLE,
    CHANGE,
    INSTALL,
    TELL,
    Bundle,
    Nothing,
    Progress,
    check_bundle,
)
from hostd.store import SCHEMA_VERSION, Store

if TYPE_CHECKING:
    from hostd.store import HostRow

BUNDLE_TIMEOUT_S = 300.0
"""For a host to copy its archive, some 300 MB, into its content store."""


def _order(version: str) -> tuple[int, ...]:
    return tuple(int(number) for number in re.findall(r"\d+", version))


@dataclass(frozen=True)
class ClusterUpgrades:
    """Plans an upgrade, and has each host install and start the new version."""

    store: Store
    host_id: HostId
    cluster: Cluster
    copies: Copies
    host_upgrades: Upgrades

    async def plan(self, data: bytes) -> UpgradePlan:
        """The hosts that lack the version of a wheel, or the newest one here.

        The leader is the last of the lab. Rented machines follow it, since a guest puts its
        queries to the leader and so must not be the newer of the two.
        """
        if data:
            version, schema = await asyncio.to_thread(check_bundle, data, self.store.schema)
            bundle = Bundle(version, await self.copies.put(data))
        else:
            bundle = await self._newest()
            path = await self.host_upgrades.have(bundle)
            _, schema = await asyncio.to_thread(check_bundle, path, self.store.schema)
        versions = self._versions()
        hosts = await self._upgradable()
        old = [row.id for row in hosts if versions.get(row.id, bundle.version) != bundle.version]
        return UpgradePlan(
            version=bundle.version,
            digest=bundle.digest,
            hosts=sorted(old, key=lambda host_id: (is_guest(host_id), host_id == self.host_id)),
            away=[row.id for row in hosts if row.id not in versions],
            schema=self.store.schema,
            new_schema=schema,
        )

    async def _upgradable(self) -> list[HostRow]:
        """All hosts but the instances of pools, which keep their version for their short lives."""
        return [row for row in await self.store.hosts.all() if row.role != "guest" or row.rental]

    def _versions(self) -> dict[HostId, str]:
        """Return the versions of the lab's hosts and the rented machines that can be reached."""
        versions, peers = self.cluster.versions(), self.cluster.peers
        for row in self.cluster.hosts.values():
            if row.rental and peers is not None and (hello := peers.hello_of(row.id)):
                versions[row.id] = hello.version
        return versions

    async def _newest(self) -> Bundle:
        versions = self.cluster.versions()
        newest = max(versions, key=lambda host_id: _order(versions[host_id]))
        if versions[newest] == versions[self.host_id]:
            return await self.host_upgrades.bundle()
        assert self.cluster.peers is not None
        peers = self.cluster.peers
        return await peers.request(newest, BUNDLE, Nothing(), Bundle, timeout_s=BUNDLE_TIMEOUT_S)

    async def list_hosts(self) -> list[HostUpgrade]:
        """The version that each host runs, and how far it is with another."""
        rows = await self._upgradable()
        return list(await asyncio.gather(*(self._progress(row) for row in rows)))

    async def _progress(self, row: HostRow) -> HostUpgrade:
        version = self._versions().get(row.id, "")
        progress = Progress()
        if row.id == self.host_id:
            progress = await self.host_upgrades.tell()
        elif version:
            assert self.cluster.peers is not None
            try:
                progress = await self.cluster.peers.request(row.id, TELL, Nothing(), Progress)
            except Error as error:
                progress = Progress(why=str(error))
        is_held_here = row.id == self.host_id and self.store.schema < SCHEMA_VERSION
        newest = (await self.store.rollback.all())[-1:]
        return HostUpgrade(
            id=row.id,
            name=row.name,
            version=version,
            state=progress.state,
            wanted=progress.version,
            why=progress.why or (self.cluster.schema_upgrade.problem if is_held_here else ""),
            rollback_copy=next((each for each in newest if each.host_id == row.id), None),
        )

    async def install(self, wanted: BundleRef) -> None:
        """Begin to install a version on all hosts that can be reached and run another."""
        bundle = await self.host_upgrades.with_chunks(Bundle(wanted.version, Digest(wanted.digest)))
        for host_id, version in self._versions().items():
            if version != bundle.version:
                await self._tell(host_id, INSTALL, bundle)

    async def change(self, wanted: HostVersionChange) -> HostUpgrade:
        """Let one host start again as the version that was installed there."""
        host = await self.store.hosts.find(wanted.host_id)
        if self._versions().get(host.id) != wanted.version:
            await self._refuse_if_needed(host)
            await self._tell(host.id, CHANGE, Bundle(wanted.version, Digest(wanted.digest)))
        return await self._progress(host)

    async def _tell(self, host_id: HostId, what: str, bundle: Bundle) -> None:
        if host_id != self.host_id:
            assert self.cluster.peers is not None
            await self.cluster.peers.request(host_id, what, bundle, Progress)
        elif what == INSTALL:
            await self.host_upgrades.install(bundle)
        else:
            await self.host_upgrades.change(bundle)

    async def _refuse_if_needed(self, host: HostRow) -> None:
        voters = self.store.cluster.membership.voters
        if host.member not in voters or len(voters) == 1:
            return
        states = [each for each in await self.store.member_states() if each.member in voters]
        away = [each.member for each in states if not each.is_well and each.member != host.member]
        if len(voters) - len(away) - 1 < self.store.voters_needed(len(voters)):
            raise ConflictError(
                f"host {host.id} must stay: without it and {', '.join(away)} most voters would be"
                " gone",
                hint="hostctl cluster check says what is wrong with them",
                waits=True,
            )
