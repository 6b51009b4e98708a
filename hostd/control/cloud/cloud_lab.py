"""Connects the cloud's controller with the rest of a leader, for as long as that leads."""

from __future__ import annotations

import asyncio
import contextlib

from hostd.cloud.controller.cloud_books import Books
from hostd.cloud.controller.cloud_controller import Controller
from hostd.cloud.controller.cloud_parts import Parts
from hostd.cloud.providers.provider import Provider
from hostd.config import LimitsConfig
from hostd.control.cloud.cloud_access import provider_of
from hostd.control.cloud.instance_boot import boot_of
from hostd.control.hosts.settling import is_settled
from hostd.control.services import Services
from hostd.control.work.sandbox_places import TERMINATED
from hostd.errors import NotFoundError
from hostd.ids import ContainerId, HostId, new_id
from hostd.model import EventInfo
from hostd.model.cloud import Pool
from hostd.scheduler.resources import Resources
from hostd.store import EndSandbox, SetHostState


async def restore_cloud(services: Services) -> None:
    """Tell the scheduler the pools and instances; before any work is queued."""
    limits, books = LimitsConfig(), Books(services.store, services.clock)
    parts = Parts(
        books=books,
        lab=LeaderLab(services),
        boot=boot_of(services),
        allocator=services.allocator,
        clock=services.clock,
    )
    slots = Resources(
        containers=limits.containers_max, sandboxes=limits.sandboxes_max, shells=limits.shells_max
    )
    await books.read()
    services.cloud.current = Controller(parts, slots)
    services.cloud.current.changed()


async def keep_cloud(services: Services) -> None:
    """Launch and terminate instances until cancelled. Runs on the leader."""
    controller = services.cloud.controller
    lab = controller.parts.lab
    assert isinstance(lab, LeaderLab)
    try:
        await controller.run()
    finally:
        if services.cloud.current is controller:
            services.cloud.current = None
        await lab.close()


class LeaderLab:
    """``Lab``, which describes its methods."""

    def __init__(self, services: Services) -> None:
        self._services = services
        self._providers: dict[str, tuple[Pool, Provider]] = {}
        self._replaced: dict[str, Provider] = {}
        """Of each pool the one before: a call may still be under way."""
        self._opening = asyncio.Lock()

    async def cluster_id(self) -> str:
        """A host that was always alone gets one now."""
        return (await self._services.cluster.found()).cluster_id

    async def provider(self, pool: Pool) -> Provider:
        """The same one until the pool's settings change."""
        name = pool.name
        async with self._opening:
            known = self._providers.get(name)
            if known is None or known[0] != pool:
                self._providers[name] = pool, await provider_of(self._services, pool)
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
        return self._services.sealer.seal_text(secrets)

    def unseal(self, text: str) -> dict[str, str]:
        """With the same key."""
        return self._services.sealer.open_text(text)

    async def drain_host(self, host_id: HostId, reason: str, until_us: int) -> None:
        """As ``hostctl host drain``; an earlier deadline of an administrator's stays."""
        row = self._services.cluster.hosts.get(host_id)
        if row is not None and not 0 < row.drain_until_us <= until_us:
            at_us = self._services.clock.wall_us()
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
        await self._services.cluster.refresh()
        if host_id in self._services.cluster.hosts:
            at_us = self._services.clock.wall_us()
            await self._set(
                SetHostState(at_us=at_us, id=host_id, state="removed", reason=reason[:200])
            )

    async def _set(self, command: SetHostState) -> None:
        await self._services.store.propose(command)
        await self._services.cluster.refresh()

    async def preempt(self, host_id: HostId, reason: str, owner: str | None = None) -> None:
        """A shell ends with its instance."""
        services = self._services
        jobs, account = await services.jobs.ready(), services.allocator.ledger.accounts.get(host_id)
        for each in tuple(account.allocations.values()) if account is not None else ():
            container_id = ContainerId(each.id)
            if owner not in (None, each.held.owner):
                continue
            if container_id in jobs.running:
                jobs.stop(container_id, "preempted", f"was preempted: {reason}")
            elif owner is not None and each.held.kind == "sandbox":
                at_us = services.clock.wall_us()
                await services.store.propose(
                    EndSandbox(at_us=at_us, id=each.id, returncode=TERMINATED, reason=reason)
                )
            elif owner is not None:
                with contextlib.suppress(NotFoundError):
                    services.scheduler.stop_container(container_id, reason)

    def is_saving(self, host_id: HostId) -> bool:
        """By its last report."""
        report = self._services.monitor.reports.get(host_id)
        return report is not None and report.saving > 0

    async def is_settled(self, host_id: HostId) -> bool:
        """See ``settling.py``."""
        return await is_settled(self._services, host_id)

    def sent_to_lab_bytes(self, host_id: HostId) -> int:
        """Since its daemon started."""
        report = self._services.monitor.reports.get(host_id)
        return report.sent_to_lab_bytes if report is not None else 0

    def event(self, action: str, target: str) -> None:
        """In this leader's history."""
        self._services.history.record_event(
            EventInfo(
                id=new_id("ev"),
                at_us=self._services.clock.wall_us(),
                actor="hostd",
                action=action,
                target=target,
                outcome="done",
                request="",
            )
        )
