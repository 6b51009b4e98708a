"""The leader's loop for the cloud: asks ``plan()``, and starts each launch's next step.

All that must outlast a leader is in the rows. A step is a task; one that fails is done again after
a pause that grows, and none is ever given up.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, Literal

from hostd.clock import scaled
from hostd.cloud.bootstrap.boot import Boot
from hostd.cloud.controller.cloud_launches import Launches, deadline_us
from hostd.cloud.controller.cloud_leases import EXPECTED_US, NOTICE_US, Leases, Step
from hostd.cloud.controller.cloud_listing import Listings
from hostd.cloud.controller.cloud_parts import SECOND_US, Parts
from hostd.cloud.controller.cloud_troubles import Troubles
from hostd.cloud.controller.volume_sizes import VolumeSizes
from hostd.errors import ConnectionError, Error
from hostd.log import get_logger
from hostd.model.cloud import Offer, Pool
from hostd.model.hosts import MEMORY_SHARE
from hostd.scheduler.instance_fit import counted_volumes
from hostd.scheduler.ledger import Host
from hostd.scheduler.pools import Cloud, InstanceState, Machine, PoolState, machine_of
from hostd.scheduler.request import VolumeUse
from hostd.scheduler.resources import Resources
from hostd.shared.backoff import backoff_s
from hostd.store.cloud.cloud_records import LaunchRow, PoolRow
from hostd.store.cloud.cloud_spending import HOUR_US
from hostd.store.cloud.cloud_state import ChangePool

log = get_logger(__name__)

TICK_S: Final = scaled(1.0)
LIST_S: Final = 30.0
LIST_SOON_S: Final = scaled(2.0)
"""While an instance boots or ends, or its host is away."""
SOON_US: Final = 600 * SECOND_US
"""After so long in one phase, a launch is listed no more often than the others."""
NOTICE_S: Final = scaled(2.0)
TERMINATE_S: Final = 10.0
OFFERS_S: Final = 3_600.0
AGAIN_S, AGAIN_S_MAX = scaled(1.0), 20.0
BOOT_S: Final = {True: 40.0, False: 90.0}
"""Expected of a pool that has launched nothing yet: with a baked image, and without."""
WARN_AT: Final = 0.8
WARN_S: Final = scaled(20.0)


@dataclass(slots=True)
class _Chore:
    """The steps of one kind for one launch or pool: one at a time."""

    task: asyncio.Task[None] | None = None
    label: str = ""
    ended_us: float = -math.inf
    failures: int = 0


class Controller:
    """Of one leader."""

    def __init__(self, parts: Parts, slots: Resources, *, tick_s: float = TICK_S) -> None:
        """``slots`` has the places of an instance."""
        self.parts = parts
        self.books = parts.books
        self.launches = Launches(parts)
        self.leases = Leases(parts)
        self.listings = Listings(parts, self.launches)
        self._troubles = Troubles(parts, self.listings)
        self._volume_sizes = VolumeSizes(parts)
        self._volumes: dict[str, frozenset[VolumeUse]] = {}
        """By launch: the volumes of the jobs that this leader has seen on its instance."""
        self._slots = slots
        self._tick_s = tick_s
        self._wake = asyncio.Event()
        self._warns_at_us = 0
        self._chores: dict[tuple[str, str], _Chore] = {}
        self._machines: dict[tuple[Pool, Offer, int], Machine] = {}
        self._sizes: dict[tuple[str, str, int], Host] = {}
        """What instances really had, by pool, type and disk."""

    def changed(self) -> None:
        """Tell the scheduler what the books say, and look at once."""
        self.parts.allocator.set_cloud(self.present())
        self._wake.set()

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            while True:
                self._wake.clear()
                try:
                    await self._decide()
                except Error as error:
                    log.warning("a decision on instances is not recorded", why=str(error))
                    self._wake.clear()
                self._begin_steps(tasks)
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._tick_s if self.books.pools else LIST_S):
                        await self._wake.wait()
                self.books.is_stale |= not self.books.pools

    async def _decide(self) -> None:
        books, allocator = self.books, self.parts.allocator
        if books.is_stale:
            await books.read()
        if not (books.pools or allocator.cloud.pools):
            return
        plan = await allocator.plan_cloud(self.present)
        for drain in plan.drains:
            if (row := books.launches.get(drain.instance.id)) is not None:
                await self.leases.drain(row, drain.reason)
        for each in plan.launches:
            offer = each.machine.offer
            if await self.launches.can_boot(each.pool, offer) and each.pool in books.pools:
                await self.launches.add(
                    each.pool,
                    offer,
                    user=each.user,
                    reason=each.reason,
                    disk_gib=each.machine.disk_gib,
                )
        if plan.launches:
            allocator.set_cloud(self.present())
        if (now_us := self.parts.clock.monotonic_us()) >= self._warns_at_us:
            self._warns_at_us = now_us + round(WARN_S * 1e6)
            for pool in tuple(books.pools.values()):
                await self._warn(pool)

    async def _warn(self, row: PoolRow) -> None:
        """One event for each budget of a day or month of which most is spent."""
        name, over = row.pool.name, {}
        for user in self.books.users(name):
            for period, use in self.books.uses(row.pool, user).items():
                if use.budget is not None and use.spent >= WARN_AT * use.budget:
                    who = f"{user} in pool {name}" if user else f"pool {name}"
                    over[f"{user}/{period.name}/{period.first}/{use.budget}"] = (
                        f"Warn: {who} has spent {use.spent / use.budget:.0%} of the"
                        f" {period.name}'s budget of ${use.budget:,.2f}"
                    )
        if new := {key: text for key, text in over.items() if key not in row.warned}:
            for key, text in new.items():
                if key.startswith("/"):  # It is the budget of the whole pool.
                    await self.parts.lab.alert(name, f"budget{key}", text.removeprefix("Warn: "))
            at_us = self.parts.clock.wall_us()
            await self.books.write(ChangePool(at_us=at_us, name=name, warned=tuple(over)))
            for text in new.values():
                self.parts.lab.event(text, name)

    # --- steps -----------------------------------------------------------------------------------

    def _begin_steps(self, tasks: asyncio.TaskGroup) -> None:
        books, begin = self.books, partial(self._begin, tasks)
        for (kind, key), chore in tuple(self._chores.items()):
            is_of_pool = kind in ("list", "offers", "troubles")
            is_known = key in (books.pools if is_of_pool else books.launches)
            if key and not is_known and (chore.task is None or chore.label == "bootstrap"):
                self._cancel(self._chores.pop((kind, key)))
                self.launches.steps.pop(key, None)
                self._volumes.pop(key, None)
                self.leases.forget(key)
                self.listings.forget(key)
        if books.pools:
            begin("volume sizes", "", self._volume_sizes.refresh)
        for name, pool in books.pools.items():
            is_soon = pool.removed_at_us or any(map(self._is_changing, books.of_pool(name)))
            every_s = LIST_SOON_S if is_soon else LIST_S
            begin("list", name, partial(self.listings.reconcile, name), every_s=every_s)
            begin("troubles", name, partial(self._troubles.check, name), every_s=WARN_S)
            if not pool.removed_at_us:
                begin("offers", name, partial(self.refresh_offers, name), every_s=OFFERS_S)
        for row in books.launches.values():
            self._begin_for(tasks, row)

    def _is_changing(self, row: LaunchRow) -> bool:
        if row.phase in ("ready", "draining") and row.purpose == "work":
            return 0 < self.leases.observe(row)[1] < SOON_US
        return self.parts.clock.wall_us() - row.phases[-1].at_us < SOON_US

    def _begin_for(self, tasks: asyncio.TaskGroup, row: LaunchRow) -> None:
        now_us, begin = self.parts.clock.wall_us(), partial(self._begin, tasks)
        is_host = row.purpose == "work" and row.phase in ("ready", "draining")
        is_late = not is_host and now_us >= deadline_us(row)
        chore = self._chores.get(("step", row.id))
        if chore and chore.label == "bootstrap" and (is_late or row.has_reached("terminating")):
            self._cancel(chore)
        if row.phase == "terminating":
            # Another instance is another chore: its first try need not wait.
            kind = "terminate" if row.instance is None else "terminate it"
            begin(kind, row.id, partial(self.listings.terminate, row), every_s=TERMINATE_S)
        elif is_host:
            answers = row.pool not in self.listings.failures
            if (step := self.leases.next_step(row, cloud_answers=answers)) is not None:
                begin("lease", row.id, step)
            if row.phase == "draining":
                begin("evict", row.id, partial(self.leases.evict, row), every_s=self._tick_s / 2)
            if row.request.offer.is_spot and not row.stop_at_us:
                begin("notice", row.id, partial(self.leases.look_for_notice, row), every_s=NOTICE_S)
        elif is_late:
            begin("give up", row.id, partial(self.launches.give_up, row))
        elif row.phase == "wanted":
            begin("step", row.id, partial(self.launches.call, row))
        elif row.phase == "booting" and row.purpose != "bake":
            begin("step", row.id, partial(self.launches.bootstrap, row), label="bootstrap")

    def _begin(
        self,
        tasks: asyncio.TaskGroup,
        kind: str,
        key: str,
        step: Step,
        *,
        every_s: float = 0,
        label: str = "",
    ) -> None:
        """Run a step, unless the last of its kind still runs, or has ended too recently."""
        chore = self._chores.setdefault((kind, key), _Chore())
        if chore.failures:
            every_s = backoff_s(chore.failures, AGAIN_S, AGAIN_S_MAX)
        rested_s = (self.parts.clock.monotonic_us() - chore.ended_us) / 1e6
        if (chore.task is None or chore.task.done()) and rested_s >= every_s:
            chore.label = label
            chore.task = tasks.create_task(self._do(chore, step, f"{kind} {key}"))

    async def _do(self, chore: _Chore, step: Step, name: str) -> None:
        launches, pools = self.books.launches, self.books.pools
        chore.failures += 1
        try:
            await step()
        except Error as error:
            if chore.failures == 1:
                log.warning("a step in the cloud will be repeated", step=name, why=str(error))
        except Exception:  # The other instances must be terminated all the same.
            log.exception("a step in the cloud has a bug", step=name)
        else:
            chore.failures = 0
        finally:
            chore.task, chore.ended_us = None, self.parts.clock.monotonic_us()
        if (launches, pools) != (self.books.launches, self.books.pools):
            self._wake.set()

    @staticmethod
    def _cancel(chore: _Chore) -> None:
        if chore.task is not None:
            chore.task.cancel()

    async def refresh_offers(self, name: str) -> None:
        """Ask a pool's cloud for its prices and images."""
        if (row := self.books.pools.get(name)) is None:
            return
        offers = await (await self.parts.lab.provider(row.pool)).offers()
        if self.books.pools.get(name, row).pool == row.pool and offers != row.offers:
            at_us = self.parts.clock.wall_us()
            await self.books.write(ChangePool(at_us=at_us, name=name, offers=offers))

    # --- what the scheduler is told --------------------------------------------------------------

    def present(self) -> Cloud:
        """The pools and instances as they are now."""
        instances = [self._instance(each) for each in self.books.launches.values()]
        pools = {name: self.pool_state(each) for name, each in self.books.pools.items()}
        return Cloud(pools=pools, instances=instances)

    def pool_state(self, row: PoolRow) -> PoolState:
        """One of them."""
        pool, books, now_us = row.pool, self.books, self.parts.clock.wall_us()
        halt = ""
        if row.removed_at_us:
            halt = "being removed"
        elif pool.is_paused:
            halt = f"paused{row.pause_reason and f': {row.pause_reason}'}"
        elif pool.name in self.listings.failures:
            halt = f"waiting for its cloud: {self.listings.failures[pool.name]}"
        order = {each.name: number for number, each in enumerate(pool.types)}
        offers = sorted(row.offers, key=lambda each: (each.price, order.get(each.type, 0)))
        left = {user: books.left(pool, user) for user in books.users(pool.name)}
        user_budgets = filter(None, (pool.user_budget_day, pool.user_budget_month))
        return PoolState(
            pool=pool,
            machines=[self._machine(pool, each, pool.disk_gib) for each in offers],
            boot_s=row.boot_s or BOOT_S[all(each.is_baked for each in offers)],
            link_bytes_per_s=row.link_bytes_per_s or 0.0,
            halt=halt,
            is_emptied=bool(row.removed_at_us) or (pool.is_paused and not row.pause_reason),
            is_removed=bool(row.removed_at_us),
            rests={(each.type, each.zone): each for each in row.rests if each.until_us > now_us},
            left=left,
            user_budget=min(user_budgets, default=math.inf),
            barred=frozenset(user for user in left if user and self._is_barred(pool, user, left)),
        )

    def _is_barred(self, pool: Pool, user: str, left: dict[str, float]) -> bool:
        """Whether more of a user's work would be preempted as soon as it had started."""
        rows, now_us = self.books.of_pool(pool.name), self.parts.clock.wall_us()
        returned = sum(
            row.request.offer.price * max(each.until_us - now_us, 0)
            for row in rows
            for each in row.payers
            if each.user == user and not row.has_reached("ready")
        )
        price = max((row.request.offer.price for row in rows), default=0)
        return left[user] + returned / HOUR_US < price * 2 * NOTICE_US / HOUR_US

    def _machine(self, pool: Pool, offer: Offer, disk_gib: int) -> Machine:
        """As large as an instance of its type was, lest one that is too small be launched again."""
        if (machine := self._machines.get((pool, offer, disk_gib))) is None:
            machine = machine_of(pool, offer, self._slots, MEMORY_SHARE, disk_gib)
            self._machines[pool, offer, disk_gib] = machine
        if (real := self._sizes.get((pool.name, offer.type, disk_gib))) is None:
            return machine
        host = replace(machine.host, capacity=real.capacity, disk_free_mib=real.disk_free_mib)
        return machine._replace(host=host)

    def _instance(self, row: LaunchRow) -> InstanceState:
        request, idle_since_us, away_us = row.request, 0, 0
        stage: Literal["booting", "ready", "leaving", "trial"] = "leaving"
        if row.purpose != "work":
            stage = "trial"
        elif not row.has_reached("ready"):
            stage = "booting"
        elif row.phase == "ready":
            stage, (idle_since_us, away_us) = "ready", self.leases.observe(row)
            if not away_us:
                account = self.parts.allocator.ledger.accounts[row.host_id]
                size = row.pool, request.offer.type, request.disk_gib
                self._sizes.setdefault(size, account.host)
                work = (each.request for each in account.allocations.values() if each.request)
                volumes = self._volumes.get(row.id, frozenset())
                self._volumes[row.id] = volumes.union(*map(counted_volumes, work))
        return InstanceState(
            id=row.id,
            host_id=row.host_id,
            pool=row.pool,
            machine=self._machine(self.books.pools[row.pool].pool, request.offer, request.disk_gib),
            stage=stage,
            created_at_us=row.created_at_us,
            ends_at_us=row.ends_at_us,
            idle_since_us=idle_since_us,
            volumes=self._volumes.get(row.id, frozenset()),
            is_expected=0 < away_us <= EXPECTED_US,
            text=self.launches.progress(row) if stage == "booting" else row.reason,
        )


@dataclass(slots=True)
class Leading:
    """Has the controller while this host leads."""

    current: Controller | None = None

    @property
    def controller(self) -> Controller:
        """Raises ConnectionError if there is none."""
        if self.current is None:
            raise ConnectionError("the leader has not read the cloud's pools yet", hint="ask again")
        return self.current

    @property
    def boot(self) -> Boot:
        """The one way into instances."""
        return self.controller.parts.boot
