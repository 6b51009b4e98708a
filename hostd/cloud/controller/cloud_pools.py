"""What people do with cloud pools and launches. Settings are checked in ``cloud_setup.py``."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from hostd.clock import Clock
from hostd.cloud.bootstrap.boot import Target
from hostd.cloud.controller import cloud_views
from hostd.cloud.controller.cloud_access import CloudCredentials
from hostd.cloud.controller.cloud_controller import Controller, Leading
from hostd.cloud.controller.cloud_leases import NOTICE_US
from hostd.errors import ConflictError, NoCapacityError, NotFoundError
from hostd.model import DoctorCheck
from hostd.model.cloud import Costs, LaunchInfo, Offer, Pool, PoolInfo, Purpose
from hostd.scheduler.loop import Allocator
from hostd.scheduler.pools import is_meant
from hostd.scheduler.request import CloudWish
from hostd.store import Store
from hostd.store.change import Change
from hostd.store.cloud.cloud_records import LaunchRow, PoolRow
from hostd.store.cloud.cloud_state import ChangePool, DropPool, PutPool

RESTORED_S = 30.0
_OF_OFFERS = ("credentials", "zones", "types", "is_spot", "image", "disk_gib", "subnets")


@dataclass(frozen=True)
class CloudPools:
    """Shows and changes cloud pools and their instances through the leader's controller."""

    store: Store
    clock: Clock
    restored: asyncio.Event
    """Set while this host leads and has read the pools."""
    allocator: Allocator
    leading: Leading
    cloud_credentials: CloudCredentials

    async def _controller(self) -> Controller:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(RESTORED_S):
                await self.restored.wait()
        controller = self.leading.controller
        if controller.books.is_stale:
            await controller.books.read()
        return controller

    async def _changed(self, controller: Controller, command: Change) -> PoolInfo:
        try:
            row = await controller.books.write(command)
        finally:
            controller.changed()
        assert isinstance(row, PoolRow)
        return await cloud_views.pool_info(controller, self.store.cloud, row)

    async def put_pool(self, pool: Pool, *, is_new: bool) -> PoolInfo:
        """Add a pool, or replace its settings.

        Raises:
            ConflictError: its instances would not be found any more.
            CloudError: the cloud does not tell its offers.
        """
        controller = await self._controller()
        before = controller.books.pools.get(pool.name)
        if before and all(getattr(before.pool, key) == getattr(pool, key) for key in _OF_OFFERS):
            offers = before.offers  # A budget can be lowered while the cloud does not answer.
        else:
            offers = await self._offers(controller, pool)
        at_us = self.clock.wall_us()
        return await self._changed(
            controller, PutPool(at_us=at_us, pool=pool, offers=offers, is_new=is_new)
        )

    async def _offers(self, controller: Controller, pool: Pool) -> tuple[Offer, ...]:
        """Of new settings, which must find the instances that the pool has."""
        rows = controller.books.of_pool(pool.name)
        known = {each.id for each in rows if each.was_listed and each.phase != "terminating"}
        provider = await self.cloud_credentials.provider_of(pool)
        try:
            if known and known.isdisjoint(each.launch_id for each in await provider.list()):
                raise ConflictError(
                    "with these settings the cloud does not list the instances of pool"
                    f" {pool.name}",
                    hint="for another account or region, add a pool with another name",
                )
            return await provider.offers()
        finally:
            await provider.close()

    async def pause_pool(self, name: str, *, is_paused: bool) -> PoolInfo:
        """Launch nothing, and let the instances end after their work; or go on."""
        command = ChangePool(at_us=self.clock.wall_us(), name=name, is_paused=is_paused)
        return await self._changed(await self._controller(), command)

    async def remove_pool(self, name: str, *, force: bool = False) -> PoolInfo:
        """Terminate a pool's instances; it is forgotten when its cloud lists none.

        Args:
            force: preempt their work. A pool without launches goes even if its cloud does not
                answer.

        Raises:
            ConflictError: work runs on them.
        """
        controller = await self._controller()
        books, accounts = controller.books, self.allocator.ledger.accounts
        _pool(controller, name)
        hosts = filter(None, (accounts.get(each.host_id) for each in books.of_pool(name)))
        if not force and (count := sum(len(each.allocations) for each in hosts)):
            raise ConflictError(
                f"{count} container{'s run' if count > 1 else ' runs'} on the instances of pool"
                f" {name}",
                hint=f"hostctl cloud pause {name} lets them finish; --force preempts them",
            )
        now_us = self.clock.wall_us()
        info = await self._changed(controller, ChangePool(at_us=now_us, name=name, is_removed=True))
        for row in books.of_pool(name) if force else ():
            with contextlib.suppress(ConflictError):  # It has moved on by itself.
                reason, stop_at_us = "its pool is being removed", now_us + NOTICE_US
                await controller.leases.drain(row, reason, stop_at_us=stop_at_us)
        if force and name in controller.listings.failures and not books.of_pool(name):
            await books.write(DropPool(at_us=now_us, name=name))
        controller.changed()
        return info

    async def refresh_offers(self, name: str) -> None:
        """Ask a pool's cloud for its prices and images now."""
        controller = await self._controller()
        await controller.refresh_offers(_pool(controller, name).pool.name)
        controller.changed()

    async def list_pools(self, cloud: str = "auto", regions: Sequence[str] = ()) -> list[PoolInfo]:
        """By name: all, or those that a ``cloud=`` and ``region=`` mean."""
        controller, records = await self._controller(), self.store.cloud
        wish = CloudWish(cloud, tuple(regions))
        rows = [each for each in controller.books.pools.values() if is_meant(each.pool, wish)]
        return [await cloud_views.pool_info(controller, records, each) for each in rows]

    async def show_pool(self, name: str) -> PoolInfo:
        """NotFoundError if there is none."""
        controller = await self._controller()
        return await cloud_views.pool_info(controller, self.store.cloud, _pool(controller, name))

    async def costs(self, user: str | None = None) -> Costs:
        """Of all pools, with all their users or with one."""
        return await cloud_views.costs(await self._controller(), self.store.cloud, user)

    async def findings(self) -> list[DoctorCheck]:
        """For ``cluster check``."""
        if not await self.store.cloud.pools():
            return []
        return cloud_views.findings(await self._controller())

    async def launch_for(
        self, name: str, purpose: Purpose, user: str, *, gpus: bool | None = None
    ) -> str:
        """Launch the cheapest offer for a check or a bake, also in a paused pool; the launch's id.

        The instance gets no work, and ends at its deadline whatever becomes of the caller.

        Args:
            gpus: whether its type has some; None: either.

        Raises:
            NoCapacityError: there is no such offer, or the cloud has just refused them all.
            QuotaExceededError: ``max`` or the budget forbids it.
        """
        controller = await self._controller()
        state = controller.pool_state(_pool(controller, name))
        offers = [each.offer for each in state.machines if gpus in (None, each.offer.gpus > 0)]
        if not (ready := [each for each in offers if (each.type, each.zone) not in state.rests]):
            why = state.rests[offers[0].type, offers[0].zone].reason if offers else "no such type"
            raise NoCapacityError(
                f"pool {name} has nothing to launch at present: {why}",
                hint="try again in some minutes, or give it more types and zones",
            )
        reason = f"launched for a {purpose}{user and f' by {user}'}"
        try:
            return await controller.launches.add(
                name, ready[0], user="", reason=reason, purpose=purpose
            )
        finally:
            controller.changed()

    async def _launch(self, launch_id: str) -> LaunchRow:
        if (row := await self.store.cloud.launch(launch_id)) is None:
            raise NotFoundError(
                f"launch {launch_id[:80]} is not known", hint="hostctl cloud show POOL"
            )
        return row

    async def show_launch(self, launch_id: str) -> LaunchInfo:
        """NotFoundError if there is none."""
        return cloud_views.launch_info(await self._controller(), await self._launch(launch_id))

    async def target_of(self, launch_id: str) -> Target:
        """How to reach an instance by SSH; ConflictError unless it is booting."""
        controller, row = await self._controller(), await self._launch(launch_id)
        if row.phase != "booting":
            raise ConflictError(f"launch {launch_id} is {row.phase}: {row.reason}")
        return controller.launches.target(row)

    async def end_launch(self, launch_id: str, reason: str) -> None:
        """Have an instance terminated at once; nothing if it is already."""
        controller = await self._controller()
        await controller.books.end(launch_id, reason)
        controller.changed()


def _pool(controller: Controller, name: str) -> PoolRow:
    if (row := controller.books.pools.get(name)) is None:
        raise NotFoundError(f"pool {name[:80]} does not exist", hint="hostctl cloud list")
    return row
