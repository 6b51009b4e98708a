"""Connects the cloud's controller with the rest of a leader, for as long as that leads."""

from __future__ import annotations

import asyncio
import contextlib
import os
from dataclasses import dataclass, field

from hostd.allocations.single_attempts import SingleAttempts
from hostd.backup.pause import wait_resumed
from hostd.clock import Clock
from hostd.cloud.bootstrap.boot import Boot
from hostd.cloud.controller.cloud_access import CloudCredentials
from hostd.cloud.controller.cloud_books import Books
from hostd.cloud.controller.cloud_controller import Controller, Leading
from hostd.cloud.controller.cloud_parts import Parts
from hostd.cloud.providers.provider import Provider
from hostd.config import LimitsConfig
from hostd.control.gpus.gpu_alerts import admins_of
from hostd.control.hosts.settling import is_settled
from hostd.control.notify.file_alerts import raise_alert
from hostd.errors import Error, NotFoundError
from hostd.fs.saving.merging import files_in
from hostd.fs.tree import Tree
from hostd.functions import Scheduler
from hostd.ids import ContainerId, HostId, new_id
from hostd.jobs.controller import JobController
from hostd.model import EventInfo
from hostd.model.cloud import Pool
from hostd.peer import Cluster
from hostd.runtime.volumes.volumes import VolumeWriter
from hostd.scheduler.loop import Allocator
from hostd.scheduler.monitor import HostMonitor
from hostd.scheduler.request import VolumeUse
from hostd.scheduler.resources import Resources
from hostd.store import History, Sealer, SetHostState, Store
from hostd.store.notifications import Event

QUIET_US = 24 * 3_600 * 1_000_000
INDEX_TIMEOUT_S = 10.0


async def restore_cloud(
    store: Store, clock: Clock, allocator: Allocator, leading: Leading, lab: LeaderLab, boot: Boot
) -> None:
    """Tell the scheduler the pools and instances; before any work is queued."""
    limits, books = LimitsConfig(), Books(store, clock)
    parts = Parts(books=books, lab=lab, boot=boot, allocator=allocator, clock=clock)
    slots = Resources(
        containers=limits.containers_max, sandboxes=limits.sandboxes_max, shells=limits.shells_max
    )
    await books.read()
    leading.current = Controller(parts, slots)
    leading.current.changed()


async def keep_cloud(leading: Leading) -> None:
    """Launch and terminate instances until cancelled. Runs on the leader."""
    controller = leading.controller
    lab = controller.parts.lab
    assert isinstance(lab, LeaderLab)
    try:
        await wait_resumed(lab.store)
        await controller.run()
    finally:
        if leading.current is controller:
            leading.current = None
        await lab.close()


@dataclass(frozen=True)
class LeaderLab:
    """``Lab``, which describes its methods."""

    store: Store
    clock: Clock
    cluster: Cluster
    sealer: Sealer
    history: History
    allocator: Allocator
    monitor: HostMonitor
    dispatcher: Scheduler
    job_controller: JobController
    single_attempts: SingleAttempts
    cloud_credentials: CloudCredentials
    volumes: VolumeWriter
    _providers: dict[str, tuple[Pool, Provider]] = field(default_factory=dict)
    _replaced: dict[str, Provider] = field(default_factory=dict)
    """Of each pool the one before: a call may still be under way."""
    _opening: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def cluster_id(self) -> str:
        """A host that was always alone gets one now."""
        return (await self.cluster.found()).cluster_id

    async def provider(self, pool: Pool) -> Provider:
        """The same one until the pool's settings change."""
        name = pool.name
        async with self._opening:
            known = self._providers.get(name)
            if known is None or known[0] != pool:
                self._providers[name] = pool, await self.cloud_credentials.provider_of(pool)
                if (oldest := self._replaced.pop(name, None)) is not None:
                    await oldest.close()
                if known is not None:
                    self._replaced[name] = known[1]
            return self._providers[name][1]

    async def close(self) -> None:
        """Free the connections to all clouds."""
        for each in (*self._replaced.values(), *(one for _, one in self._providers.values())):
            await each.close()

    def seal(self, secrets: dict[str, str]) -> str:
        """With the key of the cluster's secrets."""
        return self.sealer.seal_text(secrets)

    def unseal(self, text: str) -> dict[str, str]:
        """With the same key."""
        return self.sealer.open_text(text)

    async def drain_host(self, host_id: HostId, reason: str, until_us: int) -> None:
        """As ``hostctl host drain``; an earlier deadline of an administrator's stays."""
        row = self.cluster.hosts.get(host_id)
        if row is not None and not 0 < row.drain_until_us <= until_us:
            at_us = self.clock.wall_us()
            await self._set(
                SetHostState(
                    at_us=at_us,
                    id=host_id,
                    state="draining",
                    reason=reason[:200],
                    drain_until_us=until_us,
                )
            )

    async def remove_host(self, host_id: HostId, reason: str) -> None:
        """Its attempts are lost, which uses no retry."""
        await self.cluster.refresh()
        if host_id in self.cluster.hosts:
            at_us = self.clock.wall_us()
            await self._set(
                SetHostState(at_us=at_us, id=host_id, state="removed", reason=reason[:200])
            )

    async def _set(self, command: SetHostState) -> None:
        await self.store.propose(command)
        await self.cluster.refresh()

    async def preempt(self, host_id: HostId, reason: str, owner: str | None = None) -> None:
        """Stop the jobs of a host, or with an owner all of that owner's work on it."""
        jobs, account = (
            await self.job_controller.ready(),
            self.allocator.ledger.accounts.get(host_id),
        )
        for each in tuple(account.allocations.values()) if account is not None else ():
            container_id = ContainerId(each.id)
            if owner not in (None, each.held.owner):
                continue
            if container_id in jobs.running:
                jobs.stop(container_id, "preempted", f"was preempted: {reason}")
            elif owner is not None and (single := await self.single_attempts.find(each.id)):
                await self.single_attempts.stop(single, "preempted", reason)
            elif owner is not None:
                with contextlib.suppress(NotFoundError):
                    self.dispatcher.stop_container(container_id, reason)

    def has_removed(self, host_id: HostId) -> bool:
        """Go by this host's view of the state."""
        return self.cluster.has_removed(host_id)

    def awaits_upgrade(self, host_id: HostId) -> bool:
        """Go by this host's connections."""
        return host_id in self.cluster.other_releases()

    def is_saving(self, host_id: HostId) -> bool:
        """By its last report."""
        report = self.monitor.reports.get(host_id)
        return report is not None and report.saving > 0

    async def is_settled(self, host_id: HostId) -> bool:
        """See ``settling.py``."""
        return await is_settled(self.cluster, host_id)

    def sent_to_lab_bytes(self, host_id: HostId) -> int:
        """Since its daemon started."""
        report = self.monitor.reports.get(host_id)
        return report.sent_to_lab_bytes if report is not None else 0

    async def volume_bytes(self, volume: VolumeUse) -> int:
        """A directory counts as its whole volume if the index cannot be read."""
        if (row := await self.store.volumes.latest(volume.volume_id)) is None:
            return 0
        if not volume.directory.strip("/"):
            return row.size_bytes

        def size_in(tree: Tree) -> int:
            found = tree.lookup(os.fsencode(volume.directory))
            return 0 if found is None else sum(node.size for _, node in files_in(found))

        try:
            async with asyncio.timeout(INDEX_TIMEOUT_S):
                return await asyncio.to_thread(size_in, await self.volumes.tree(row.image_id))
        except Error, OSError:
            return row.size_bytes

    async def alert(self, pool: str, kind: str, text: str) -> None:
        """In the name of the leader's host, since hosts of every release can store that."""
        host_id, now_us = self.cluster.host_id, self.clock.wall_us()
        name = row.name if (row := self.cluster.hosts.get(host_id)) is not None else host_id
        reason = f"{text}. hostctl cloud show {pool} has more"
        for admin in await admins_of(self.store):
            event = Event("failed", host_id, name, admin, reason, None, now_us)
            key = f"pool {pool} {kind} {admin}"
            await raise_alert(self.store, self.clock, key, event, (), QUIET_US)

    def event(self, action: str, target: str) -> None:
        """In this leader's history."""
        self.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=self.clock.wall_us(),
                actor="hostd",
                action=action,
                target=target,
                outcome="done",
                request="",
            )
        )
