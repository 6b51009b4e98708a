"""The steps of an upgrade: plan it, install the release on all hosts, and switch them together.

The leader takes these steps. So does a host that an admin has upgraded by hand, since it has no
leader of its own release. ``late_upgrades.py`` looks after the hosts that miss the switch.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass
from typing import TYPE_CHECKING

from hostd import __version__
from hostd.clock import Clock
from hostd.errors import ConflictError, ConnectionError, Error, TimeoutError
from hostd.ids import Digest, HostId, is_guest
from hostd.model import BundleRef, HostUpgrade, HostVersionChange, UpgradePlan
from hostd.model.upgrades import release_order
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
from hostd.store.engine.switch import BeginSwitch

if TYPE_CHECKING:
    from hostd.store import HostRow

BUNDLE_TIMEOUT_S = 300.0
"""For a host to copy its archive, some 300 MB, into its content store."""


@dataclass(frozen=True)
class ClusterUpgrades:
    """Plans an upgrade, and has each host install and start the new version."""

    store: Store
    host_id: HostId
    cluster: Cluster
    copies: Copies
    host_upgrades: Upgrades
    clock: Clock

    async def plan(self, data: bytes) -> UpgradePlan:
        """Return the hosts that lack the version of a wheel, or the newest version in the lab."""
        bundle = await (self._given(data) if data else self._newest())
        _, schema = await asyncio.to_thread(check_bundle, await self.host_upgrades.have(bundle))
        versions, hosts = self.cluster.versions(), await self.store.hosts.all()
        old = [row.id for row in hosts if versions.get(row.id, bundle.version) != bundle.version]
        return UpgradePlan(
            version=bundle.version,
            digest=bundle.digest,
            hosts=sorted(old, key=is_guest),
            away=[row.id for row in hosts if row.id not in versions],
            schema=SCHEMA_VERSION,
            new_schema=schema,
        )

    async def _given(self, wheel: bytes) -> Bundle:
        version, _ = await asyncio.to_thread(check_bundle, wheel)
        if version == __version__:
            return await self.host_upgrades.bundle()
        return Bundle(version, await self.copies.put(wheel))

    async def _newest(self) -> Bundle:
        """A guest's word decides nothing, and no bundle is taken from it."""
        versions = {key: each for key, each in self.cluster.versions().items() if not is_guest(key)}
        newest = max(versions, key=lambda host_id: release_order(versions[host_id]))
        if versions[newest] == __version__:
            return await self.host_upgrades.bundle()
        assert self.cluster.peers is not None
        peers = self.cluster.peers
        bundle = await peers.request(newest, BUNDLE, Nothing(), Bundle, timeout_s=BUNDLE_TIMEOUT_S)
        await self.host_upgrades.have(bundle, newest)
        return bundle

    async def list_hosts(self) -> list[HostUpgrade]:
        """The version that each host runs, and how far it is with another."""
        rows = await self.store.hosts.all()
        return list(await asyncio.gather(*(self._progress(row) for row in rows)))

    async def _progress(self, row: HostRow) -> HostUpgrade:
        version = self.cluster.versions().get(row.id, "")
        progress = Progress()
        if row.id == self.host_id:
            progress = await self.host_upgrades.tell()
        elif version:
            assert self.cluster.peers is not None
            try:
                progress = await self.cluster.peers.request(row.id, TELL, Nothing(), Progress)
            except Error as error:
                progress = Progress(why=str(error))
        newest = (await self.store.rollback.all())[-1:]
        return HostUpgrade(
            id=row.id,
            name=row.name,
            version=version,
            state=progress.state,
            wanted=progress.version,
            why=progress.why,
            rollback_copy=next((each for each in newest if each.host_id == row.id), None),
        )

    async def install(self, wanted: BundleRef) -> None:
        """Begin to install and try a version on all hosts that can be reached and run another."""
        bundle = await self.host_upgrades.with_chunks(Bundle(wanted.version, Digest(wanted.digest)))
        for host_id, version in self.cluster.versions().items():
            if version == bundle.version:
                continue
            if host_id == self.host_id:
                await self.host_upgrades.install(bundle)
            else:
                await self._tell(host_id, INSTALL, bundle)

    async def switch(self, wanted: HostVersionChange) -> HostUpgrade:
        """Let all hosts restart as the version that they have installed.

        Raises:
            ConflictError: a host has not finished its installation and its trial.
        """
        named = await self._progress(await self.store.hosts.find(wanted.host_id))
        bundle = Bundle(wanted.version, Digest(wanted.digest))
        if bundle.version != __version__:
            await self._require_ready(bundle)
            await self.store.propose(
                BeginSwitch(
                    at_us=self.clock.wall_us(), version=bundle.version, digest=bundle.digest
                )
            )
        # The hosts that follow this log restart when they apply its last entry.
        others = self.cluster.other_releases()
        await asyncio.gather(
            *(
                self._restart(host_id, bundle)
                for host_id, version in self.cluster.versions().items()
                if version != bundle.version and (is_guest(host_id) or host_id in others)
            )
        )
        return named

    async def _require_ready(self, bundle: Bundle) -> None:
        self.host_upgrades.require_installed(bundle)
        for host in await self.list_hosts():
            if host.wanted == bundle.version and host.state != "installed":
                raise ConflictError(
                    f"host {host.name} is not ready for hostd {bundle.version}:"
                    f" {host.why or 'it is still installing'}",
                    hint="no host was changed; hostctl upgrade apply tries again",
                )

    async def _restart(self, host_id: HostId, bundle: Bundle) -> None:
        """A host that came too late for the installation refuses, and gets a late upgrade."""
        with contextlib.suppress(ConflictError):
            await self._tell(host_id, CHANGE, bundle)

    async def _tell(self, host_id: HostId, what: str, bundle: Bundle) -> None:
        """A host that goes away meanwhile is upgraded when it is back."""
        assert self.cluster.peers is not None
        with contextlib.suppress(ConnectionError, TimeoutError):
            await self.cluster.peers.request(host_id, what, bundle, Progress)
