"""The leader's copy of the cloud's tables: it is read again after each command."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import Protocol

import msgspec

from hostd.clock import Clock
from hostd.errors import ConflictError
from hostd.model.cloud import BudgetUse, Phase, Pool, egress_price_of
from hostd.store.change import Change
from hostd.store.cloud.cloud_records import CloudRecords, LaunchRow, PoolRow
from hostd.store.cloud.cloud_spending import DAY_US, HOUR_US, Period, periods
from hostd.store.cloud.cloud_state import (
    ChangeLaunch,
    ChangePool,
    PayLaunch,
    PayTraffic,
)

MONTH_DAYS_MAX = 31


class State(Protocol):
    """What the controller needs of the store."""

    cloud: CloudRecords

    async def propose(self, command: Change) -> object:
        """As ``Store.propose``."""

    async def barrier(self) -> None:
        """As ``Store.barrier``."""


class Books:
    """Pools, launches that are not gone, and this month's spending."""

    def __init__(self, store: State, clock: Clock) -> None:
        self.pools: dict[str, PoolRow] = {}
        self.launches: dict[str, LaunchRow] = {}
        self.booked: dict[str, dict[str, dict[int, float]]] = {}
        """Dollars by pool, user and day."""
        self.is_stale = True
        """A command may have happened that is not in it."""
        self.powered_off: set[str] = set()
        """The launches of checks that ended because the cloud reported their instance as ended."""
        self._store = store
        self._clock = clock
        self._lock = asyncio.Lock()

    async def read(self, *, is_linearizable: bool = False) -> None:
        """Take what the state has; a deposed leader's may lack what its successor has written."""
        if is_linearizable:
            await self._store.barrier()
        async with self._lock:
            await self._read()

    async def _read(self) -> None:
        records, today = self._store.cloud, self._clock.wall_us() // DAY_US
        launches, pools = await records.live(), await records.pools()
        booked: dict[str, dict[str, dict[int, float]]] = defaultdict(lambda: defaultdict(dict))
        for pool, user, day, dollars in await records.booked(today - MONTH_DAYS_MAX):
            booked[pool][user][day] = dollars
        self.pools = {each.pool.name: each for each in pools}
        self.launches = {each.id: each for each in launches if each.pool in self.pools}
        self.booked, self.is_stale = booked, False

    async def write(self, command: Change) -> object:
        """Propose a command; raises what the store does."""
        async with self._lock:
            return await self._write(command)

    async def _write(self, command: Change) -> object:
        self.is_stale = True
        answer = await self._store.propose(command)
        await self._read()
        return answer

    async def resume(self, name: str, pause_reason: str) -> None:
        """End a pool's pause, unless it has another reason by now, such as an admin's order."""
        async with self._lock:
            if (row := self.pools.get(name)) is not None and row.pause_reason == pause_reason:
                at_us = self._clock.wall_us()
                await self._write(ChangePool(at_us=at_us, name=name, is_paused=False))

    async def change(self, launch_id: str, *only_in: Phase, **fields: object) -> LaunchRow:
        """Set fields of a launch; ConflictError if it is gone, or in none of the phases given."""
        async with self._lock:
            row = self.launches.get(launch_id)
            if row is None or (only_in and row.phase not in only_in):
                raise ConflictError(f"launch {launch_id} is {row.phase if row else 'gone'} by now")
            return await self._change(row, fields)

    async def end(
        self, launch_id: str, reason: str, *, is_reported: bool = False, **fields: object
    ) -> None:
        """Have an instance terminated; nothing if it is already.

        Args:
            is_reported: the cause is that the cloud has reported the instance as ended.
        """
        async with self._lock:
            row = self.launches.get(launch_id)
            if row is not None and not row.has_reached("terminating"):
                if is_reported and row.purpose == "check":
                    self.powered_off.add(launch_id)
                await self._change(
                    row, dict(fields, phase="terminating", reason=reason, trouble="")
                )

    async def _change(self, row: LaunchRow, fields: dict[str, object]) -> LaunchRow:
        at_us, plain = self._clock.wall_us(), msgspec.to_builtins(fields)
        command = ChangeLaunch(at_us=at_us, id=row.id, phase=row.phase, fields=plain)
        changed = await self._write(command)
        assert isinstance(changed, LaunchRow)
        return changed

    async def pay(
        self, launch_id: str, until_us: int, parts: dict[str, float], *, is_owed: bool = False
    ) -> LaunchRow:
        """See ``PayLaunch``."""
        at_us = self._clock.wall_us()
        paid = await self.write(
            PayLaunch(at_us=at_us, id=launch_id, until_us=until_us, parts=parts, is_owed=is_owed)
        )
        assert isinstance(paid, LaunchRow)
        return paid

    async def pay_traffic(self, row: LaunchRow, sent_bytes: int, parts: dict[str, float]) -> None:
        """See ``PayTraffic``."""
        at_us, price = self._clock.wall_us(), egress_price_of(self.pools[row.pool].pool)
        await self.write(
            PayTraffic(at_us=at_us, id=row.id, sent_bytes=sent_bytes, price=price, parts=parts)
        )

    async def note_link(self, name: str, bytes_per_s: float) -> None:
        """Record a measured rate. A lower one counts half, since the link may have been busy."""
        before = self.pools[name].link_bytes_per_s or 0
        rate = max(bytes_per_s, (before + bytes_per_s) / 2)
        if rate != before:
            at_us = self._clock.wall_us()
            await self.write(ChangePool(at_us=at_us, name=name, link_bytes_per_s=rate))

    def of_pool(self, name: str) -> list[LaunchRow]:
        """Its launches, oldest first."""
        return [each for each in self.launches.values() if each.pool == name]

    def users(self, pool: str) -> list[str]:
        """Who has spent something there lately, after "" for the pool itself."""
        return sorted({"", *self.booked.get(pool, ())})

    def uses(self, pool: Pool, user: str) -> dict[Period, BudgetUse]:
        """Of this day and this month, for a user or the whole pool."""
        now_us, days = self._clock.wall_us(), self.booked.get(pool.name, {}).get(user, {})
        leases = [
            (row.request.offer.price * part, until_us)
            for row in self.of_pool(pool.name)
            for who, part, until_us in (
                ("", 1.0, row.paid_until_us),
                *((each.user, each.part, each.until_us) for each in row.payers),
            )
            if who == user and until_us > now_us
        ]
        found = {}
        for period in periods(pool, user, now_us):
            booked = sum(each for day, each in days.items() if period.first <= day < period.end)
            end_us = period.end * DAY_US
            reserved = sum(price * (min(us, end_us) - now_us) / HOUR_US for price, us in leases)
            spent = max(round(booked - reserved, 6), 0.0)
            found[period] = BudgetUse(
                spent=spent, reserved=round(reserved, 6), budget=period.budget
            )
        return found

    def left(self, pool: Pool, user: str, *, with_reserved: bool = False) -> float:
        """The dollars that the tighter of its budgets has left; infinite without one."""
        return min(
            (
                use.budget - use.spent - (0 if with_reserved else use.reserved)
                for use in self.uses(pool, user).values()
                if use.budget is not None
            ),
            default=float("inf"),
        )
