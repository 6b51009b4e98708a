"""Launches that an administrator asks for: one that proves a pool, and those that bake images.

Each has a row, a part of the budget and the dead man's switch like any other, and the controller
ends it at a deadline. So whatever becomes of the code here, or of its leader, nothing is left.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

from hostd.clock import Clock, scaled
from hostd.cloud.controller import cloud_setup
from hostd.cloud.controller.cloud_access import CloudCredentials
from hostd.cloud.controller.cloud_controller import Leading
from hostd.cloud.controller.cloud_pools import CloudPools
from hostd.cloud.controller.cloud_setup import PoolEditor
from hostd.cloud.providers.common import passed, warned
from hostd.errors import ConflictError, Error, ExecutionError, TimeoutError
from hostd.ids import HostId
from hostd.model.cloud import Finding, Instance, LaunchInfo, Phase, Pool, Purpose
from hostd.model.cloud_setup import CloudEvent
from hostd.store import Store
from hostd.store.cloud.cloud_records import PHASES

Tell = Callable[[CloudEvent], None]

LOOK_S = 0.25
READY_S = 1_200.0
OFF_S = 300.0
GONE_S = 600.0
INSTALL_S = 1_200.0


class _Trial:
    """One launch, whose progress is told as it is seen."""

    def __init__(
        self,
        store: Store,
        clock: Clock,
        cloud_pools: CloudPools,
        pool: Pool,
        launch_id: str,
        tell: Tell,
    ) -> None:
        self._store = store
        self._clock = clock
        self._cloud_pools = cloud_pools
        self._pool, self.id, self._tell = (pool, launch_id, tell)
        self._told: set[str] = set()
        self._begun_us = clock.wall_us()

    def step(self, name: str, at_us: int = 0) -> None:
        if name not in self._told:
            self._told.add(name)
            after_s = max((at_us or self._clock.wall_us()) - self._begun_us, 0) / 1e6
            self._tell(CloudEvent(type="step", text=f"{after_s:6.1f} s  {name}"))

    async def reach(self, phase: Phase, within_s: float, *, or_later: bool = False) -> LaunchInfo:
        """Wait for a phase; ExecutionError when the launch ends instead, TimeoutError."""
        until_us = self._clock.monotonic_us() + within_s * 1e6
        while True:
            launch = await self._cloud_pools.show_launch(self.id)
            for each in sorted((*launch.phases, *launch.steps), key=lambda each: each.at_us):
                self.step(each.name, each.at_us)
            is_past = PHASES.index(launch.phase) > PHASES.index(phase)
            if launch.phase == phase or (is_past and or_later):
                return launch
            if is_past:
                raise self._ended(launch)
            if self._clock.monotonic_us() > until_us:
                raise TimeoutError(
                    f"instance {self.id} is still {launch.phase} after {within_s:g} s",
                    hint=f"hostd goes on to end it: hostctl cloud show {launch.pool}",
                )
            await asyncio.sleep(scaled(LOOK_S))

    async def is_accepted(self) -> bool:
        """False: the cloud has no room for this offer, which rests."""
        offer = (await self._cloud_pools.show_launch(self.id)).offer
        where = f"{offer.type} in {offer.zone}, ${offer.price:.4g} an hour"
        self._tell(CloudEvent(type="step", text=f"launching {self.id}: {where}"))
        if not (await self.reach("launched", READY_S, or_later=True)).instance_id:
            for rest in (await self._cloud_pools.show_pool(self._pool.name)).rests:
                if (rest.type, rest.zone) == (offer.type, offer.zone):
                    self.found(warned("capacity", rest.reason))
                    return False
        return True

    def _ended(self, launch: LaunchInfo) -> Error:
        return ExecutionError(
            f"instance {self.id} has ended: {launch.reason}",
            hint=f"hostctl cloud show {launch.pool} {self.id}" if launch.console else None,
        )

    async def meanwhile[T](self, work: Awaitable[T], within_s: float, what: str) -> T:
        """Do work that needs the instance, and give it up when that ends."""

        async def do() -> T:
            return await work

        try:
            async with asyncio.TaskGroup() as tasks:
                doing = tasks.create_task(do())
                ending = tasks.create_task(self.reach("terminating", within_s, or_later=True))
                await asyncio.wait((doing, ending), return_when=asyncio.FIRST_COMPLETED)
                doing.cancel()
                ending.cancel()
        except* TimeoutError:
            raise TimeoutError(f"{what} took longer than {within_s:g} s") from None
        except* Error as errors:
            raise errors.exceptions[0] from None
        if doing.cancelled():
            raise self._ended(ending.result())
        return doing.result()

    async def instance(self) -> Instance:
        row = await self._store.cloud.launch(self.id)
        assert row is not None
        assert row.instance is not None, "not launched"
        return row.instance

    def found(self, finding: Finding) -> None:
        self._tell(CloudEvent(type="finding", finding=finding))


@dataclass(frozen=True)
class PoolTrials:
    """Launches an instance to check a pool, or to bake its images."""

    store: Store
    clock: Clock
    leading: Leading
    cloud_credentials: CloudCredentials
    cloud_pools: CloudPools
    pool_editor: PoolEditor

    @asynccontextmanager
    async def _launched(
        self, pool: Pool, purpose: Purpose, user: str, tell: Tell, gpus: bool | None
    ) -> AsyncIterator[_Trial]:
        """A launch that the cloud has accepted; the next offer is tried where it has no room."""
        while True:
            launch_id = await self.cloud_pools.launch_for(pool.name, purpose, user, gpus=gpus)
            trial, reason = (
                _Trial(self.store, self.clock, self.cloud_pools, pool, launch_id, tell),
                f"the {purpose} was given up",
            )
            try:
                if await trial.is_accepted():
                    yield trial
                    reason = f"the {purpose} is done"
                    break
            finally:
                with suppress(Error):  # The deadline ends it then.
                    await self.cloud_pools.end_launch(launch_id, reason)
            await trial.reach("gone", GONE_S)  # Until then it counts against the maximum.
        cost = (await trial.reach("gone", GONE_S)).cost
        trial.found(passed("cost", f"the instance is gone, and cost about ${cost:.4f}"))

    async def _checked(self, name: str, tell: Tell) -> Pool:
        findings = await self.pool_editor.check(name)
        for finding in findings:
            tell(CloudEvent(type="finding", finding=finding))
        cloud_setup.refuse_errors(findings)
        return (await self.cloud_pools.show_pool(name)).pool

    async def check(self, name: str, user: str, tell: Tell, *, launch: bool) -> None:
        """Check a pool. With ``launch`` an instance joins, runs a container and powers itself off.

        Raises:
            InvalidError: the check found an error, and nothing was launched.
            Error: the instance did not do one of these.
        """
        pool = await self._checked(name, tell)
        if not launch:
            return
        await self.cloud_pools.refresh_offers(name)
        has_gpus = any(each.gpus for each in (await self.cloud_pools.show_pool(name)).offers)
        async with self._launched(pool, "check", user, tell, has_gpus) as trial:
            ready = await trial.reach("ready", READY_S)
            gpus = f", saw {ready.offer.gpus} {ready.offer.gpu_model}" if has_gpus else ""
            trial.found(passed("launch", f"the instance ran a container{gpus} and joined"))
            with suppress(Error):  # It may be off before it has answered.
                await self.leading.boot.renew(HostId(ready.host_id), 0)
            await self._wait_off(pool, trial)

    async def _wait_off(self, pool: Pool, trial: _Trial) -> None:
        """Only the cloud's word proves the switch: the controller may end a row otherwise."""
        try:
            ended = await trial.reach("terminating", OFF_S, or_later=True)
        except TimeoutError:
            raise ExecutionError(
                f"instance {trial.id} did not power itself off when its lease ended",
                hint="it would run on if the lab were gone:"
                " pause the pool; its image needs systemd",
            ) from None
        if trial.id not in self.leading.controller.books.powered_off:
            raise ExecutionError(f"instance {trial.id} was ended before its switch: {ended.reason}")
        trial.found(passed("switch", "it powered itself off when its lease ended"))
        provider = await self.cloud_credentials.provider_of(pool)
        try:  # On EC2 nothing else has needed this right.
            await provider.terminate(await trial.instance())
        finally:
            await provider.close()

    async def bake(self, name: str, user: str, tell: Tell) -> None:
        """Make the images that have this version of hostd: for the types with GPUs, and the others.

        Raises:
            InvalidError: the pool's check found an error, and nothing was launched.
            ConflictError: the pool bakes already.
            Error: a step failed.
        """
        pool = await self._checked(name, tell)
        await self.cloud_pools.refresh_offers(name)
        info = await self.cloud_pools.show_pool(name)
        if any(each.purpose == "bake" and each.phase in PHASES[:3] for each in info.launches):
            raise ConflictError(f"pool {name} bakes already", hint=f"hostctl cloud show {name}")
        for has_gpus in sorted({bool(each.gpus) for each in info.offers}):
            offers = (await self.cloud_pools.show_pool(name)).offers
            cheapest = min((o for o in offers if bool(o.gpus) == has_gpus), key=lambda o: o.price)
            if cheapest.is_baked:
                finding = passed(
                    "image", f"{cheapest.type} has its image already: {cheapest.image}"
                )
                tell(CloudEvent(type="finding", finding=finding))
            else:
                async with self._launched(pool, "bake", user, tell, has_gpus) as trial:
                    await self._bake(pool, trial)
        offers = (await self.cloud_pools.show_pool(name)).offers
        if left := sorted({each.type for each in offers if not each.is_baked}):
            hint = "types of another architecture need a pool of their own"
            finding = warned("image", f"no image is baked for {', '.join(left)}", hint)
            tell(CloudEvent(type="finding", finding=finding))

    async def _bake(self, pool: Pool, trial: _Trial) -> None:
        await trial.reach("booting", READY_S)
        target = await self.cloud_pools.target_of(trial.id)
        installing = self.leading.boot.prepare_image(target, trial.step)
        await trial.meanwhile(installing, INSTALL_S, "logging in and installing hostd")
        trial.step("image")
        provider = await self.cloud_credentials.provider_of(pool)
        try:
            image = await provider.make_image(await trial.instance(), target.offer)
        finally:
            await provider.close()
        await self.cloud_pools.refresh_offers(pool.name)
        trial.found(passed("image", f"{image} is ready; its storage is billed until you delete it"))

    async def end_abandoned(self) -> None:
        """End the trials of earlier leaders at once: their requests were lost with them."""
        begun_us = self.clock.wall_us()
        for row in await self.store.cloud.live():
            if row.purpose != "work" and row.created_at_us < begun_us:
                with suppress(Error):  # The deadline ends it then.
                    await self.cloud_pools.end_launch(
                        row.id, f"the {row.purpose} has lost its leader"
                    )
